package state

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"math/rand/v2"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metatest"
	"agentdrive/metaserver/tree"
)

// logHelper makes the test binary apply the log and print its hash.
const logHelper = "STATE_DETERMINISM_HELPER"

// logOps is the number of operations in the log; all of them in every build.
const logOps = 100_000

// closedDigests has the digest of the log at the end of some released cluster versions.
// Record them again only for a change of the log itself, in a commit that changes nothing else.
var closedDigests = map[meta.ClusterVersion]string{
	meta.ClusterV3: "2c4ec73d29d252ec2f647a984b30e78dd3731871551558c143fcd61eb236a67e",
	meta.ClusterV6: "f89784f805fde6ff9900d9f2347d1d726408f9f676db6362d2db3792bd21224f",
}

// TestSameLogSameBytes applies one log of at least 100,000 operations, of every
// kind that an entry can carry, in two processes that differ in everything but
// the log: processors, time zone, environment and start. Outcomes and final
// bytes must be equal.
func TestSameLogSameBytes(t *testing.T) {
	need.Time(t)
	if os.Getenv(logHelper) != "" {
		fmt.Printf("HASH %s\n", writeAndApply(t))
		return
	}
	run := func(env ...string) string {
		cmd := exec.Command(os.Args[0], "-test.run=^TestSameLogSameBytes$", "-test.count=1")
		cmd.Env = append(os.Environ(), append(env, logHelper+"=1")...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		_, h, ok := strings.Cut(string(out), "HASH ")
		if !ok {
			t.Fatalf("no hash in %s", out)
		}
		return strings.TrimSpace(strings.SplitN(h, "\n", 2)[0])
	}
	a := run("GOMAXPROCS=1", "TZ=UTC", "GOGC=50")
	b := run("GOMAXPROCS=4", "TZ=Asia/Kathmandu", "GOGC=400", "LANG=tr_TR.UTF-8")
	if a != b {
		t.Fatalf("the replicas differ:\n%s\n%s", a, b)
	}
	t.Log(a)
}

// writer makes the log up while it applies it: later entries name sessions,
// inodes and blocks that earlier ones made.
type writer struct {
	t        testing.TB
	r        *rand.Rand
	w        *world
	sum      hash.Hash
	ops      int
	done     int // items that succeeded
	kinds    map[string]int
	sessions []*meta.SessionResult
	drives   map[meta.SessionID]meta.DriveID
	inos     []meta.Ino
	blocks   []chunk.BlockID
	lastOp   meta.OpID
	nonce    byte
	lastLog  map[meta.SessionID]uint64
	groups   map[meta.SessionID]uint64 // a group to choose numbers in
	slot     uint64
}

func writeAndApply(t *testing.T) string {
	w := &writer{
		t: t, r: rand.New(rand.NewPCG(1, 1)), w: newWorld(t, 1), sum: sha256.New(),
		kinds: map[string]int{}, drives: map[meta.SessionID]meta.DriveID{}, lastLog: map[meta.SessionID]uint64{},
		groups: map[meta.SessionID]uint64{}, inos: []meta.Ino{meta.RootIno},
	}
	w.apply(&InitCluster{Cluster: Cluster{ID: [16]byte{1}, Copies: 3, Quorum: 2, MinCopies: 2, Groups: 2, PGs: 64}})
	for w.ops < logOps/2 {
		w.entry()
	}
	w.apply(&RaiseVersion{Version: meta.ClusterV2})
	for w.ops < logOps {
		w.entry()
		if w.r.IntN(100) == 0 {
			w.apply(&CopiesLost{Copies: []meta.BlockCopy{{ID: w.blocks[w.r.IntN(len(w.blocks))], Server: 1}}})
			w.relocate()
			w.changeServers()
		}
	}
	w.apply(&Import{Backup: "b", Pairs: []Pair{{Key: keyLastLayer()}}}) // refused: the group is in use
	w.apply(&RaiseVersion{Version: meta.ClusterV3})
	w.apply(&ConfineBlocks{})
	w.apply(&ExpireRetained{})
	w.apply(&SetFormation{ID: [16]byte{1}})
	w.apply(&StartRun{ID: 1, Term: 1})
	w.apply(&SetRollback{Witnessed: chunk.Position{Index: 1}})
	w.apply(&ClaimBucket{Bucket: "s3://cold", Tokens: []string{"a"}, Directories: []uint64{1}})
	w.apply(&SetLostObjects{Blocks: w.blocks[:1], Cause: "missing"})
	w.limitDirectories()
	w.apply(&SetLayout{})
	w.apply(&PruneEpochs{Last: 2})
	w.apply(&SkipDriveIDs{})
	w.apply(&Recovered{})
	w.apply(&RelistDrive{Drive{ID: 900, Name: "forgotten", Group: 1}})
	w.apply(&RevokeSerials{Drive: 1, Last: 5})
	w.apply(&RetireBearers{Drive: 1, Live: []uint64{2, 1}})
	for w.ops < logOps+logOps/10 {
		w.entry()
	}
	w.recoverWriteLog()
	w.forkAndRollBack()
	w.wantClosed(meta.ClusterV3)
	w.apply(&RaiseVersion{Version: meta.ClusterV4})
	for d := meta.DriveID(1); d <= 3; d++ {
		w.apply(&SetHistory{Drive: d, Keep: 1})
	}
	for start := w.ops; w.ops < start+logOps/50; {
		w.entry()
	}
	w.apply(&ExpireHistory{Drive: 1, Before: 1 << 62})
	w.apply(&Recovered{})
	w.apply(&CarryTokens{})
	w.apply(&BeginMove{ID: 1, Drive: 2, To: 2, Base: layerHeadroom})
	w.apply(&FreezeMove{ID: 1, Members: []Member{{2, 1}, {2, 2}, {2, 3}}})
	w.apply(&AdvanceMove{ID: 1, From: MoveFrozen, To: MoveLeft})
	w.apply(&PurgeMove{ID: 1, Keys: [][]byte{parked(keyDrive(2))}})
	w.apply(&ReceiveMove{ID: 2, From: 2})
	w.apply(&ListMoved{From: 1, To: 2, Drives: []meta.DriveID{900}})
	w.apply(&NoteDepartures{To: 2, Arrivals: []Residence{{Drive: 8, Move: 1}, {Drive: 9, Move: 1}}})
	w.apply(&RevokeAll{})
	w.apply(&RaiseVersion{Version: meta.ClusterV5})
	w.apply(&LimitHistory{Drive: 1, MaxBytes: 1 << 20})
	w.apply(&ReserveForDrive{Drive: 1, Reservation: tree.Reservation{Blocks: []tree.ReservedBlock{{Len: 1}}}})
	w.apply(&Flatten{Layer: 4, To: 2, Budget: 10})
	w.apply(&DropShortcut{Layer: 4})
	w.importBucket()
	w.apply(&GiveUp{LastDrive: 1})
	w.apply(&RaiseVersion{Version: meta.ClusterV6})
	w.apply(&SealHistory{Drive: 1})
	w.apply(&SetSharedPages{Drive: 1, On: true})
	w.apply(&InitDrive{Drive: 201, Name: "served"})
	w.apply(&BeginImport{201, "s3://user", 1})
	w.apply(&SetService{201, chunk.Service{Endpoint: "https://s3.test"}})
	w.apply(&FinishImport{201, true, 1})
	w.apply(&SetCopying{201, true})
	w.apply(&RecordPushed{201, 1, []meta.PushedPath{{Path: "a", Done: meta.PushedWrite{Snapshot: "s"}}}})
	w.wantClosed(meta.ClusterV6)
	w.apply(&RaiseVersion{Version: meta.ClusterV7})
	w.apply(&SetSettings{1, metatest.ChangeAllSettings()})
	w.apply(&SetCompression{After: -1})
	w.apply(&RestoreStub{Layer: 1, Writer: 1})
	w.requireAllKinds()
	if w.done < w.ops/10 {
		t.Errorf("only %d of %d operations did anything", w.done, w.ops)
	}
	return fmt.Sprintf("%s of %d operations, %d done", w.digest(), w.ops, w.done)
}

func (w *writer) wantClosed(version meta.ClusterVersion) {
	if got, want := w.digest(), closedDigests[version]; got != want {
		w.t.Errorf("cluster version %d gives %s, not %s: gate the change on a new version", version, got, want)
	}
}

// digest covers the outcomes so far and the state.
func (w *writer) digest() string {
	w.view(func(v kv.View) error {
		return v.Scan(nil, nil, func(k, val []byte) bool {
			fmt.Fprintf(w.sum, "%x=%x\n", k, val)
			return true
		})
	})
	return hex.EncodeToString(w.sum.Sum(nil))
}

// importBucket takes a drive from its import to its detach.
func (w *writer) importBucket() {
	const drive = 200
	put := &PutObjects{Drive: drive, Run: 1, Seed: chunk.BlockID{1}, Epoch: 1, PGs: 64}
	for range 100 {
		size := w.r.Uint64N(3 * chunk.MaxBlock)
		put.Edits = append(put.Edits, tree.ObjectEdit{
			Path: w.name() + "/" + w.name(), Type: meta.ModeRegular, Source: chunk.Source{Mirror: drive, ETag: w.name(), Size: size}, Len: size,
		})
	}
	for _, op := range []Internal{
		&InitDrive{Drive: drive, Name: "mirror"}, &BeginImport{drive, "s3://user", 1}, put, &FinishImport{drive, true, 1}, &Detach{drive},
	} {
		if o := w.apply(op); o.Err != nil {
			w.t.Errorf("%T: %v", op, o.Err)
		}
	}
}

// limitDirectories gives the subtrees of sessions a quota.
func (w *writer) limitDirectories() {
	for d := meta.DriveID(1); d <= 3; d++ {
		w.apply(&SetPacking{Drive: d, After: 1})
		change, _ := DecodeCreditChange(w.apply(limitDir(d, "/sub", 1<<30, 100)).Result)
		w.apply(&CompleteDirQuota{d, tree.QuotaCount{Dir: change.Dir}})
	}
	w.apply(&ReserveCredit{Session: w.session().Session, Want: meta.Room{Files: 8}})
}

// relocate moves the beginnings of some files into a new block.
func (w *writer) relocate() {
	id := chunk.BlockID{0xff, byte(w.ops), byte(w.ops >> 8), byte(w.ops >> 16)}
	r := tree.Relocation{Block: meta.NewBlock{ID: id, Len: chunk.MaxBlock, Acked: []chunk.ServerID{1}}}
	for i := range uint32(16) {
		r.Moves = append(r.Moves, tree.Move{Ino: w.ino(), Version: w.r.Uint64N(9), Len: 1 << 18, BlockOff: i << 18})
	}
	w.apply(&ReserveBlocks{tree.Reservation{Blocks: []tree.ReservedBlock{{ID: id, Len: chunk.MaxBlock}}}})
	w.apply(&Relocate{Drive: meta.DriveID(1 + w.r.IntN(3)), Blocks: []tree.Relocation{r}})
}

// changeServers changes the state of a chunk server, and moves a block.
func (w *writer) changeServers() {
	states := []meta.ServerState{meta.ServerActive, meta.ServerOut, meta.ServerDraining}
	server, block := chunk.ServerID(1+w.r.IntN(4)), w.blocks[w.r.IntN(len(w.blocks))]
	w.apply(&SetServerState{Server: meta.ChunkRef(server), From: states[w.r.IntN(3)], To: states[w.r.IntN(3)]})
	w.apply(&SetPolicy{Copies: uint32(w.r.IntN(4)), DownAfter: w.r.Uint64N(9), Groups: uint32(w.r.IntN(4))})
	w.apply(&MoveBlocks{Epoch: 9, Moves: []tree.BlockMove{{ID: block, From: w.r.Uint64N(2), Added: []chunk.ServerID{5}, Dropped: []chunk.ServerID{1}}}})
	w.apply(&ForgetSurplus{Copies: []meta.BlockCopy{{ID: block, Server: server}}})
	w.apply(&SetTiers{Drive: meta.DriveID(1 + w.r.IntN(3)), Policy: meta.TierPolicy{Bucket: "s3://cold"}})
	conversion := tree.Conversions{List: []tree.Conversion{{
		ID: w.blocks[w.r.IntN(len(w.blocks))], From: w.r.Uint64N(2), Epoch: 9,
		Copies: []chunk.ServerID{1}, Layout: chunk.Layout{Tag: w.r.Uint32N(9), Bucket: "s3://cold"},
	}}}
	w.apply(&ConvertBlocks{Next: conversion})
	w.apply(&ConvertBlocks{Done: conversion})
	w.apply(&ForgetObjects{IDs: []chunk.BlockID{conversion.List[0].Layout.PieceID(block, 0)}})
}

// entry applies one entry of a few items.
func (w *writer) entry() {
	if len(w.sessions) == 0 || w.r.IntN(400) == 0 {
		w.open()
		return
	}
	if w.r.IntN(12) == 0 {
		op := w.internal()
		if o := w.apply(op); o.Err == nil {
			switch op := op.(type) {
			case *DropDrive:
				w.dropped(op.Drive)
			case *AllocGroups:
				w.groups[op.Session], _ = FirstGroup(o.Result)
			}
		}
		return
	}
	var items []Item
	for range 1 + w.r.IntN(8) {
		items = append(items, w.item())
	}
	w.run(items)
}

func (w *writer) run(items []Item) []meta.Outcome {
	for i := range items {
		switch it := &items[i]; it.kind() {
		case itemOp:
			w.count(it.Op)
		case itemLog:
			for i := range it.Records {
				w.count(it.Records[i].Op)
			}
		default:
			w.count(it.Internal)
		}
	}
	out := w.w.apply(items...)
	w.sum.Write(wire.Marshal(nil, entryVersion, &Outcomes{List: out}))
	for _, o := range out {
		if o.Err == nil {
			w.done++
		}
		if e, ok := o.Result.(*meta.EntryResult); ok && len(w.inos) < 4000 {
			w.inos = append(w.inos, e.Attr.Ino)
		}
	}
	return out
}

func (w *writer) count(op any) {
	w.ops++
	w.kinds[strings.TrimPrefix(reflect.TypeOf(op).String(), "*")]++
}

func (w *writer) apply(op Internal) meta.Outcome { return w.run([]Item{{Internal: op}})[0] }

// open makes a drive and a session of it.
func (w *writer) open() {
	d := meta.DriveID(1 + w.r.IntN(3))
	w.apply(&InitDrive{Drive: d, Name: fmt.Sprint("d", d)})
	w.nonce++
	o := w.apply(&OpenSession{Open: meta.Open{
		Nonce: [16]byte{w.nonce, byte(w.ops), byte(w.ops >> 8), byte(w.ops >> 16)}, CreatePath: true,
		Capability: meta.Capability{
			Drive: d, Path: []string{"/", "/", "/", "/", "/", "/sub", "/sub/dir"}[w.r.IntN(7)],
			Mode: meta.MountMode(max(0, w.r.IntN(20)-17)),
		},
	}})
	if s, ok := o.Result.(*meta.SessionResult); ok {
		w.sessions = append(w.sessions, s)
		w.drives[s.Session] = d
	}
}

// dropped forgets the sessions of a drive.
func (w *writer) dropped(d meta.DriveID) {
	live := w.sessions[:0]
	for _, s := range w.sessions {
		if w.drives[s.Session] != d {
			live = append(live, s)
		}
	}
	w.sessions = live
}

func (w *writer) session() *meta.SessionResult { return w.sessions[w.r.IntN(len(w.sessions))] }
func (w *writer) ino() meta.Ino                { return w.inos[w.r.IntN(len(w.inos))] }
func (w *writer) name() string                 { return fmt.Sprint("n", w.r.IntN(40)) }

// item is a client's operation, sometimes sent twice, or a piece of its log.
func (w *writer) item() Item {
	s := w.session()
	it := Item{Session: s.Session, Epoch: s.Epoch}
	if w.r.IntN(10) == 0 {
		it.First = w.lastLog[s.Session] + 1
		for range 1 + w.r.IntN(3) {
			it.Records = append(it.Records, meta.LogRecord{
				Now: w.r.Int64N(1e18), Op: &meta.SetAttr{Ino: s.Root.Ino, Set: meta.SetMtime, Mtime: w.r.Int64N(1e18)},
			})
		}
		if own := w.groups[s.Session]; own != 0 {
			w.slot++
			it.Records = append(it.Records, meta.LogRecord{Now: w.r.Int64N(1e18), Op: &meta.Make{
				Ino: meta.Ino(own<<meta.SlotBits | w.slot), Parent: s.Root.Ino, Name: fmt.Sprint("own", w.slot), Mode: meta.ModeRegular,
			}})
		}
		w.lastLog[s.Session] += uint64(len(it.Records))
		return it
	}
	if w.r.IntN(20) != 0 {
		w.lastOp++
	}
	it.ID, it.Op = w.lastOp, w.op()
	if w.lastOp > 50 && w.r.IntN(3) == 0 {
		it.Acked = []meta.OpID{w.lastOp - 50, w.lastOp - 49}
	}
	return it
}

func (w *writer) requireAllKinds() {
	for k := range 256 {
		if op := newInternal(uint8(k)); op != nil {
			w.require(op)
		}
		if op := meta.NewOp(meta.OpKind(k)); op != nil && !op.Kind().IsRead() {
			w.require(op)
		}
	}
}

func (w *writer) require(op any) {
	if name := strings.TrimPrefix(reflect.TypeOf(op).String(), "*"); w.kinds[name] == 0 {
		w.t.Errorf("the log has no %s", name)
	}
}

// view runs fn on the state.
func (w *writer) view(fn func(v kv.View) error) {
	v := w.w.view()
	defer v.Release()
	if err := fn(v); err != nil {
		w.t.Fatal(err)
	}
}

// freed lists a few blocks that wait for deletion.
func (w *writer) freed() (keys []tree.FreedKey) {
	w.view(func(v kv.View) error {
		list, err := tree.FreedBlocks(v, tree.FreedKey{}, 1<<62, 4)
		for _, f := range list {
			keys = append(keys, f.Key)
		}
		return err
	})
	return keys
}

// orphans says who pins a few orphans of a drive.
func (w *writer) orphans(d meta.DriveID) (list []OrphanPins) {
	w.view(func(v kv.View) error {
		ds, err := LoadDrive(v, d)
		if err != nil {
			return nil // not made yet, or gone
		}
		found, err := ds.Space().Unresolved(v, tree.Orphan{}, 8)
		for i, o := range found {
			p := OrphanPins{Ino: o.Ino}
			if i%2 == 0 {
				p.Pins = append(p.Pins, w.session().Session)
			}
			list = append(list, p)
		}
		return err
	})
	return list
}

// forkAndRollBack undoes random entries in a drive that has a fork.
func (w *writer) forkAndRollBack() {
	w.open()
	from := meta.Version{Drive: w.drives[w.session().Session], Snapshot: "s"}
	w.apply(&SetSchedule{from.Drive, meta.Schedule{Every: 1e9, Keep: 1}})
	w.apply(&SetLimits{Drive: from.Drive, MaxOps: 5})
	w.apply(&FlushDrive{from.Drive})
	w.apply(&CreateSnapshot{Drive: from.Drive, Name: from.Snapshot})
	w.apply(&CreateFork{Name: "fork", Group: 1, From: from})
	w.apply(&InitFork{Drive: 100, Name: "fork", From: from})
	for range 20 {
		w.entry()
	}
	w.apply(&BeginMerge{Drive: from.Drive, ID: 1, From: from})
	w.view(func(v kv.View) error {
		m, _, err := MergeInto(v, from.Drive)
		if err == nil {
			_, err = m.Stage(v, "", 1, func(page *StagePatch) error { w.apply(page); return nil })
		}
		return err
	})
	w.apply(&AdvanceMerge{from.Drive, 1})
	w.apply(&DeleteSnapshot{Drive: from.Drive, Name: from.Snapshot, Reader: meta.SnapshotDrive(1, 1)})
	w.apply(&Prune{Layer: 1})
	w.apply(&DropStubs{Layers: []meta.LayerID{1}})
	w.apply(&Reclaim{Budget: 100})
}
