package server

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// memObjects is an S3 service in memory.
type memObjects struct {
	mu      sync.Mutex
	byName  map[string][]byte
	down    bool
	garbles bool // it stores other bytes than it is given
	// beforeDelete, if set, may fail the deletion of n objects in dir.
	beforeDelete func(dir string, n int) error
}

func (o *memObjects) do(fn func() error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byName == nil {
		o.byName = map[string][]byte{}
	}
	if o.down {
		return errs.E("", errs.Unavailable, "S3 is down", nil)
	}
	return fn()
}

func (o *memObjects) change(fn func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	fn()
}

func (o *memObjects) Put(_ context.Context, name string, data []byte) error {
	return o.do(func() error {
		o.byName[name] = bytes.Clone(data)
		if o.garbles {
			o.byName[name][0] ^= 1
		}
		return nil
	})
}

func (o *memObjects) Read(_ context.Context, name string, off int, dst []byte) error {
	return o.do(func() error {
		if o.byName[name] == nil {
			return errs.E("", errs.NotExist, name, nil)
		}
		copy(dst, o.byName[name][off:])
		return nil
	})
}

func (o *memObjects) Delete(_ context.Context, dir string, names []string) error {
	return o.do(func() error {
		if o.beforeDelete != nil {
			if err := o.beforeDelete(dir, len(names)); err != nil {
				return err
			}
		}
		for _, name := range names {
			delete(o.byName, dir+name)
		}
		return nil
	})
}

func (o *memObjects) List(_ context.Context, dir, after string, limit int) (names []string, err error) {
	err = o.do(func() error {
		for _, name := range slices.Sorted(maps.Keys(o.byName)) {
			if rest, ok := strings.CutPrefix(name, dir); ok && rest > after && len(names) < limit {
				names = append(names, rest)
			}
		}
		return nil
	})
	return names, err
}

const testBucket = "s3://cold/data"

var (
	fourTwo    = erasure.Scheme{Data: 4, Parity: 2}
	testObjDir = fmt.Sprintf("%s/%x/1/", testBucket, testCluster)
)

// cold is a world with six chunk servers and a few blocks of awkward sizes. Its
// loops see no grace period, and convert blocks of any age.
type cold struct {
	*moving
	tierer    *maintenance.Tierer
	tEnv      *testEnv // of tierer and collector
	collector *maintenance.ObjectCollector
	demo      meta.DriveInfo
	content   [][]byte
}

func newCold(t *testing.T) *cold {
	w := &cold{moving: &moving{world: newWorld(t)}}
	for id := chunk.ServerID(4); id <= 6; id++ {
		w.startChunk(id)
	}
	w.demo = w.drive("demo")
	w.se = w.open(w.demo)
	w.addRebalancer()
	w.restartMaintainer()
	w.tEnv = w.env(1)
	w.tEnv.FreeGrace = -time.Second
	w.tierer = maintenance.NewTierer(w.tEnv.Env)
	w.collector = maintenance.NewObjectCollector(w.tierer)
	random := rand.NewChaCha8([32]byte{})
	for i, size := range []int{1, 5, 4097, chunk.SumStride, 4 * chunk.SumStride, 700_001} {
		data := make([]byte, size)
		random.Read(data)
		w.add(chunk.BlockID{7: byte(i + 1)}, data)
	}
	return w
}

func (w *cold) restartMaintainer() {
	w.maintainer = newMaintainer(w.srv.replicas.get(1))
	w.maintainer.FreeGrace = -time.Second
}

func (w *cold) add(id chunk.BlockID, data []byte) {
	m, err := w.mc.Map(w.ctx)
	w.must(err)
	pg, epoch, members, err := m.Place(id)
	w.must(err)
	grant := w.se.welcome.Grant
	for _, s := range members {
		w.must(w.stores[s].Put(w.ctx, grant, chunk.Block{ID: id, Owner: grant.Owner, Data: data, Sums: chunk.Sums(data)}))
	}
	file, block := w.se.file(fmt.Sprint(len(w.files))), meta.NewBlock{ID: id, PG: pg, Epoch: epoch, Len: uint32(len(data)), Acked: members}
	w.se.write(file, block)
	w.files, w.blocks, w.content = append(w.files, file), append(w.blocks, block), append(w.content, data)
}

func (w *cold) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *cold) trySet(call meta.TiersCall) error {
	call.Group, call.Drive = 1, w.demo.ID
	return w.mc.Leader(w.ctx, 1, meta.CallSetTiers, &call, &meta.Empty{})
}

// set changes the policy, and converts what it can.
func (w *cold) set(scheme erasure.Scheme, bucket string) meta.TierUse {
	w.t.Helper()
	call := meta.TiersCall{Erasure: &scheme, Bucket: &bucket}
	if scheme.Valid() || bucket != "" {
		call.ColdAfter = new(time.Nanosecond)
	}
	w.must(w.trySet(call))
	return w.convert()
}

func (w *cold) convert() (use meta.TierUse) {
	w.t.Helper()
	w.tierer.Recount()
	w.must(w.tierer.Pass(w.ctx))
	w.collector.Recheck()
	w.must(w.collector.Pass(w.ctx))
	for _, use = range w.tierer.Report() {
	}
	return use
}

// settle moves and deletes whatever is due.
func (w *cold) settle() {
	w.t.Helper()
	w.balance()
	w.pass(w.maintainer)
	w.deleteSurplus()
	w.convert()
}

func (w *cold) record(i int) (rec tree.BlockRec) {
	w.must(w.maintainer.Read(func(v kv.View) (err error) {
		rec, _, err = tree.Block(v, w.blocks[i].ID)
		return err
	}))
	return rec
}

func (w *cold) read(server chunk.ServerID, g chunk.Grant, i, off, length int) ([]byte, error) {
	c, err := w.srv.chunks.Client(server)
	w.must(err)
	return chunk.Get(w.ctx, c, g, w.blocks[i].ID, uint32(off), uint32(length))
}

// wantReadable reads every block, whole and in random ranges, as a mount would.
func (w *cold) wantReadable(through chunk.ServerID) {
	w.t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	for i, want := range w.content {
		for n, off, length := 0, 0, len(want); n < 6; n++ {
			got, err := w.read(through, w.se.welcome.Grant, i, off, length)
			if err != nil || !bytes.Equal(got, want[off:][:length]) {
				w.t.Fatalf("block %d, %d bytes at %d: wrong data or %v", i, length, off, err)
			}
			off = random.IntN(len(want))
			length = 1 + random.IntN(len(want)-off)
		}
	}
}

// wantStored checks the numbers of copies or shards, and of objects.
func (w *cold) wantStored(pieces, objects int) (size uint64) {
	w.t.Helper()
	stored := 0
	for _, s := range w.stores {
		status, err := s.Status(w.ctx)
		w.must(err)
		stored, size = stored+int(status.Blocks), size+status.Live
	}
	names, err := w.objects.List(w.ctx, testObjDir, "", 1000)
	if err != nil || stored != pieces || len(names) != objects {
		w.t.Fatalf("%d pieces and %d objects are stored, want %d and %d: %v", stored, len(names), pieces, objects, err)
	}
	return size
}

func (w *cold) loseShard(block, shard int) {
	layout := w.record(block).Cold
	w.lose(layout.PieceID(w.blocks[block].ID, shard), layout.Servers[shard])
}

func TestEveryFormOfABlock(t *testing.T) {
	need.Time(t)
	w := newCold(t)
	n, total := len(w.blocks), uint64(len(bytes.Join(w.content, nil)))
	w.must(w.trySet(meta.TiersCall{Erasure: &fourTwo}))
	if use := w.convert(); use.Replicated != total || use.Pending != 0 {
		t.Errorf("young blocks: %+v", use)
	}
	if use := w.set(fourTwo, ""); use.Erasure != total || use.Pending != 0 {
		t.Errorf("old blocks: %+v", use)
	}
	w.wantStored(9*n, 0) // the copies outlive their grace period
	w.fsck(false)
	w.settle()
	if size := w.wantStored(6*n, 0); size*10 > total*16 {
		t.Errorf("%d bytes are stored for %d", size, total)
	}
	w.wantReadable(1)
	w.se.write(w.files[0], w.blocks[0]) // its writer may name a block again

	for _, step := range []struct {
		scheme          erasure.Scheme
		bucket          string
		pieces, objects int
	}{
		{erasure.Scheme{Data: 2, Parity: 1}, "", 3, 0},
		{erasure.Scheme{}, testBucket, 0, 1},
		{fourTwo, "", 6, 0},
		{erasure.Scheme{}, "", 3, 0},
		{erasure.Scheme{}, testBucket, 0, 1},
	} {
		w.set(step.scheme, step.bucket)
		w.settle()
		w.wantStored(step.pieces*n, step.objects*n)
		if w.record(0).Cold != nil {
			w.wantReadable(1) // which has cached the last layout
		}
		w.fsck(false)
	}
	w.set(erasure.Scheme{}, "")
	w.settle()
	w.wantPlaced()
	w.wantStored(3*n, 0)
}

func TestColdBlocksAreDeleted(t *testing.T) {
	for _, form := range []meta.Form{{Scheme: fourTwo}, {Bucket: testBucket}} {
		w := newCold(t)
		w.set(form.Scheme, form.Bucket)
		w.settle()
		w.se.do(&meta.SetAttr{Ino: w.files[5], Set: meta.SetSize})
		if _, err := w.read(1, w.se.welcome.Grant, 5, 0, 1); err != nil {
			t.Errorf("during the grace period: %v", err)
		}
		w.call(0, meta.CallDelete, &meta.DriveCall{Name: "demo", Force: true}, &meta.Empty{})
		for w.record(0).State == tree.BlockLive || w.record(5).State == tree.BlockLive {
			_, err := w.srv.replicas.get(1).submit(w.ctx, &state.Reclaim{Budget: 1000})
			w.must(err)
		}
		w.settle()
		w.wantStored(0, 0)
	}
}

func TestDegradedReadsAndShardRepair(t *testing.T) {
	need.Time(t)
	w := newCold(t)
	w.set(fourTwo, "")
	w.settle()
	for a := chunk.ServerID(2); a <= 5; a++ {
		w.down(a, true)
		w.down(a+1, true)
		for w.ctx.Err() == nil { // until the server before is dialled again
			if _, err := w.read(1, w.se.welcome.Grant, 5, 0, len(w.content[5])); !errs.Is(err, errs.Unavailable) {
				break
			}
		}
		w.wantReadable(1)
		w.down(a, false)
	}
	w.down(2, true)
	w.down(3, true)
	if _, err := w.read(1, w.se.welcome.Grant, 5, 0, len(w.content[5])); !errs.Is(err, errs.Unavailable) {
		t.Errorf("with three servers down: %v", err)
	}

	w = newCold(t)
	w.set(fourTwo, "")
	w.settle()
	for i := range w.blocks {
		w.loseShard(i, i)
	}
	layout := w.record(5).Cold
	w.stores[layout.Servers[0]].Rot(layout.PieceID(w.blocks[5].ID, 0), 0)
	w.wantReadable(2)
	env := w.env(1)
	a := maintenance.NewAuditor(env.Env)
	w.must(a.Pass(w.ctx))
	if got := w.group().Repair.Blocks; got < 6 || a.Current().Lost != 0 {
		t.Fatalf("%d shards are listed for repair: %+v", got, a.Current())
	}
	w.passUntil("the repair of shards", func() bool { return w.group().Repair.Blocks == 0 })
	w.fsck(true, slices.Repeat([]string{"bad-copy"}, 1-a.Current().Damaged[layout.Servers[0]])...)
	w.loseShard(4, 5)
	w.fsck(true, "bad-copy")
	w.fsck(false)

	for shard := range 3 {
		w.loseShard(5, shard)
	}
	if _, err := w.read(1, w.se.welcome.Grant, 5, 0, 1); !errs.Is(err, errs.Corrupt) {
		t.Errorf("with three shards lost: %v", err)
	}
	w.fsck(false, "damaged-file demo /5")
	env.skip(time.Hour)
	if a.Pass(w.ctx) != nil || a.Current().Lost != 1 {
		t.Errorf("audit: %+v", a.Current())
	}
}

func TestShardsFollowMembership(t *testing.T) {
	w := newCold(t)
	w.set(fourTwo, "")
	w.settle()
	wantError(t, w.remove(2, false), errs.Refused, `drive "demo" needs chunkserver-2`)
	w.startChunk(7)
	w.startChunk(8)
	w.settle()
	w.wantStored(6*len(w.blocks), 0)
	w.down(3, true)
	for _, id := range []chunk.ServerID{2, 3} {
		w.call(0, meta.CallDrain, &meta.DrainCall{Server: id}, &meta.Empty{})
	}
	w.settle()
	for i := range w.blocks {
		if rec := w.record(i); rec.Cold.ShardOn(2) >= 0 || rec.Cold.ShardOn(3) >= 0 || slices.Contains(w.worker().Map.Members(rec.PG, rec.Epoch), 3) {
			t.Errorf("block %d: %+v in epoch %d", i, rec.Cold.Servers, rec.Epoch)
		}
	}
	w.must(w.remove(3, true))
	delete(w.stores, 3)
	w.settle()
	w.wantStored(6*len(w.blocks), 0)
	w.fsck(false)

	// Without enough servers, the loss is reported, and mended once one is added.
	w.down(4, true)
	w.must(w.remove(4, true))
	delete(w.stores, 4)
	if r := w.step(); r.Underreplicated != uint64(len(w.blocks)) || !strings.Contains(r.Blocked, "needs 6 active chunk servers") {
		t.Errorf("with five servers: %+v", r)
	}
	w.wantReadable(1)
	w.startChunk(9)
	w.settle()
	w.wantStored(6*len(w.blocks), 0)
	w.fsck(false)
}

func TestInvalidPoliciesAreRefused(t *testing.T) {
	w := newCold(t)
	wantError(t, w.trySet(meta.TiersCall{Erasure: &erasure.Scheme{Data: 5, Parity: 2}}), errs.Refused, "only 6 qualify")
	wantError(t, w.trySet(meta.TiersCall{Erasure: &erasure.Scheme{Data: 1}}), errs.Invalid, "invalid")
	wantError(t, w.trySet(meta.TiersCall{ColdAfter: new(time.Hour)}), errs.Invalid, "no effect")
	wantError(t, w.trySet(meta.TiersCall{Erasure: &fourTwo, TierAfter: new(time.Hour)}), errs.Invalid, "no effect")
	wantError(t, w.trySet(meta.TiersCall{Erasure: &fourTwo, Bucket: new(testBucket), TierAfter: new(time.Minute)}),
		errs.Invalid, "before they are erasure coded")
	w.objects.change(func() { w.objects.down = true })
	wantError(t, w.trySet(meta.TiersCall{Bucket: new(testBucket)}), errs.Refused, "S3 is down")
	w.register(2, chunkHost(1))
	w.register(3, chunkHost(1))
	wantError(t, w.trySet(meta.TiersCall{Erasure: &fourTwo}), errs.Refused, "at most 2 in one zone, rack or host")
	if use := w.group().Drives[0].Tiers; use != nil {
		t.Errorf("a refused policy was stored: %+v", use)
	}
}

func TestS3Failures(t *testing.T) {
	w := newCold(t)
	n, grant := len(w.blocks), w.se.welcome.Grant
	w.objects.change(func() { w.objects.garbles = true })
	if use := w.set(erasure.Scheme{}, testBucket); use.S3 != 0 || !strings.Contains(use.Blocked, "differs from what was uploaded") {
		t.Errorf("with bad uploads: %+v", use)
	}
	w.wantStored(3*n, 0)
	w.objects.change(func() { w.objects.garbles = false })
	w.convert()
	w.settle()
	w.wantStored(0, n)

	w.objects.change(func() { w.objects.down = true })
	w.add(chunk.BlockID{0xff}, []byte("written during the outage"))
	if _, err := w.read(1, grant, 0, 0, 1); !errs.Is(err, errs.Unavailable) || !strings.Contains(w.convert().Blocked, "no chunk server reaches") {
		t.Errorf("during an outage: %v, %+v", err, w.tierer.Report())
	}
	w.fsck(false, "unchecked")
	var kept map[string][]byte
	w.objects.change(func() { w.objects.down, w.objects.byName, kept = false, nil, w.objects.byName })
	if _, err := w.read(1, grant, 0, 0, 1); !errs.Is(err, errs.Unavailable) {
		t.Errorf("from another service with the same bucket: %v", err)
	}

	name := func(i int) string { return testObjDir + w.record(i).Cold.PieceID(w.blocks[i].ID, 0).String() }
	delete(kept, name(4))
	kept[name(5)][chunk.SumStride*3/2] ^= 1
	kept[testObjDir+chunk.BlockID{9}.String()], kept[testObjDir+"0-not-ours"] = []byte("leaked"), []byte("kept")
	w.objects.change(func() { w.objects.byName = kept })
	for _, i := range []int{4, 5} {
		if _, err := w.read(1, grant, i, chunk.SumStride+9, 1); !errs.Is(err, errs.Corrupt) {
			t.Errorf("damaged object %d: %v", i, err)
		}
	}
	w.call(1, meta.CallClaimBucket, &meta.BucketCall{Group: 1, Bucket: testBucket}, &meta.Empty{}) // the server's own loop sleeps
	w.fsck(true, "damaged-file demo /4", "damaged-file demo /5", "leaked-block")
	w.wantStored(3, n)
}

func TestColdBlocksKeepTheirAccessRules(t *testing.T) {
	w := newCold(t)
	w.set(fourTwo, "")
	w.settle()
	if _, err := w.read(1, w.open(w.drive("other")).welcome.Grant, 0, 0, 1); !errs.Is(err, errs.Refused) {
		t.Errorf("a session of another drive: %v", err)
	}
	subtree := w.open(w.demo).welcome.Grant
	subtree.Root = 99
	subtree.Sign(testKey)
	if _, err := w.read(1, subtree, 0, 0, 1); !errs.Is(err, errs.Refused) {
		t.Errorf("a subtree session without a proof: %v", err)
	}
	subtree.Proof = subtree.Prove(testKey, w.blocks[0].ID)
	if _, err := w.read(1, subtree, 0, 0, 1); err != nil {
		t.Errorf("a subtree session with a proof: %v", err)
	}
}

// The pieces are deleted whether the leader fails before its commit, or the block is freed.
func TestInterruptedConversionLeaksNothing(t *testing.T) {
	w := newCold(t)
	view := w.worker().Map
	submit := func(op *state.ConvertBlocks) {
		_, err := w.srv.replicas.get(1).submit(w.ctx, op)
		w.must(err)
	}
	begin := func(i int) tree.Conversions {
		rec := w.record(i)
		plan := tree.Conversion{
			ID: w.blocks[i].ID, From: rec.Epoch, Epoch: view.Epoch(), Copies: view.Members(rec.PG, rec.Epoch),
			Layout: chunk.Layout{Tag: 7, Scheme: fourTwo, Servers: view.ShardServers(rec.PG, fourTwo)},
		}
		submit(&state.ConvertBlocks{Next: tree.Conversions{List: []tree.Conversion{plan}}})
		c, err := w.srv.chunks.Client(plan.Copies[0])
		w.must(err)
		plan.Layout, err = c.Convert(w.ctx, w.maintainer.Grant(chunk.RightRead|chunk.RightWrite),
			view.ColdBlock(1, plan.ID, w.blocks[i].Len, plan.Layout))
		w.must(err)
		return tree.Conversions{List: []tree.Conversion{plan}}
	}
	superseded, freed := begin(0), begin(1)
	w.fsck(false)
	w.se.free(w.files[1], w.blocks[1])
	submit(&state.ConvertBlocks{Done: tree.Conversions{List: slices.Concat(superseded.List, freed.List)}})
	begin(2)
	w.convert()
	w.settle()
	w.wantStored(3*(len(w.blocks)-1), 0)
	w.fsck(false)
}

func TestBackupOfColdBlocks(t *testing.T) {
	need.Time(t)
	for _, form := range []meta.Form{{Scheme: fourTwo}, {Bucket: testBucket}} {
		w := newCold(t)
		w.set(form.Scheme, form.Bucket)
		w.settle()
		r, _ := w.repository()
		result := w.backup(r, false)
		restored := newWorld(t)
		_, err := r.Restore(w.ctx, &result.Manifest, restored.admin(), false)
		w.must(err)
		if s := restored.fsck(false); s.Blocks != uint64(len(w.blocks)) || restored.has(w.blocks[5].ID) != "123" {
			t.Errorf("restored: %+v", s)
		}
	}
}

// A service that deletes one object for each request gets through only a few before
// the call times out. Every pass must still make progress.
func TestSlowDeletionsMakeProgress(t *testing.T) {
	const perPass = 100
	w := newCold(t)
	for i := len(w.blocks); i <= perPass; i++ {
		w.add(chunk.BlockID{1, byte(i)}, []byte("x"))
	}
	w.set(erasure.Scheme{}, testBucket)
	w.settle()
	w.wantStored(0, len(w.blocks))
	for _, file := range w.files {
		w.se.do(&meta.SetAttr{Ino: file, Set: meta.SetSize})
	}
	w.pass(w.maintainer)
	for range 2 {
		budget := perPass
		w.objects.change(func() {
			w.objects.beforeDelete = func(dir string, n int) error {
				if dir != testObjDir {
					return nil
				}
				budget -= n
				if budget < 0 {
					return errs.E("", errs.Unavailable, "timed out", nil)
				}
				return nil
			}
		})
		w.collector.Recheck()
		if err := w.collector.Pass(w.ctx); err != nil && !strings.Contains(err.Error(), "timed out") {
			t.Fatal(err)
		}
	}
	w.wantStored(0, 0)
}

func TestLeavingABucketReportsBadObjects(t *testing.T) {
	w := newCold(t)
	w.set(erasure.Scheme{}, testBucket)
	w.settle()
	name := testObjDir + w.record(2).Cold.PieceID(w.blocks[2].ID, 0).String()
	w.objects.change(func() { w.objects.byName[name][0] ^= 1 })
	w.set(erasure.Scheme{}, "")
	if r := w.step(); r.Blocks != 1 || !strings.Contains(r.Blocked, "`agentdrive fsck` names its file") {
		t.Errorf("the report is %+v", r)
	}
	w.deleteSurplus()
	w.fsck(false, "damaged-file demo /2")
}
