package state

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

var moveSeeds = flag.Int("move.seeds", 3, "histories of TestMovedFamilyHistories")

// The histories of TestFamilyHistories go on while their family moves among three groups, and
// moves are cut off at each step. One group has the family at a time, with its sessions, and the
// others keep nothing of it.
func TestMovedFamilyHistories(t *testing.T) {
	need.Time(t)
	counts := map[string]int{}
	for seed := range uint64(*moveSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newMovingHistory(t, seed, counts)
			for round := range 15 {
				m.work(50)
				m.move(cutOff((int(seed) + round) % int(cutOffs)))
				m.verify()
			}
			m.do(&DropDrive{Drive: bystander(m.m.Group), Force: true})
			m.deleteAll()
		})
	}
	for _, event := range []string{"moved", "undone", "joined", "merged", "rollback", "relocation", "waited for a merge"} {
		if counts[event] == 0 {
			t.Errorf("no history had the event %q", event)
		}
	}
}

// cutOff is the step at which the source's leader is lost.
type cutOff int

const (
	neverCut cutOff = iota
	whileCopying
	afterDecision
	afterFreeze
	afterLastBatch
	cutOffs
)

type movingScenario struct {
	*scenario
	groups []*world
	others []map[string]string // the records of each group's other drive
}

func bystander(group uint32) meta.DriveID { return 1<<30 + meta.DriveID(group) }

func newMovingHistory(t *testing.T, seed uint64, counts map[string]int) *movingScenario {
	m := &movingScenario{scenario: newScenario(t, seed, counts)}
	m.groups = []*world{m.world, newWorld(t, 2), newWorld(t, 3)}
	for _, w := range m.groups {
		w.commit(&RaiseVersion{Version: meta.ClusterV4})
		before, id := w.records(), bystander(w.m.Group)
		w.commit(&InitDrive{Drive: id, Name: "other"})
		w.commit(&SetHistory{Drive: id, Keep: 1 << 60})
		s := w.commit(&OpenSession{Open: meta.Open{Nonce: [16]byte{0xff}, Capability: meta.Capability{Drive: id, Path: "/"}}})
		w.op(s.(*meta.SessionResult), 1, mkdir("a"))
		w.commit(&CreateSnapshot{Drive: id, Name: "s"})
		own := w.records()
		maps.DeleteFunc(own, func(k, _ string) bool { _, old := before[k]; return old })
		m.others = append(m.others, own)
	}
	return m
}

func (w *world) commit(op Internal) meta.Result {
	w.t.Helper()
	o := w.internal(op)
	res, err := o.Unpack()
	if err != nil {
		w.t.Fatalf("group %d, %T: %v", w.m.Group, op, err)
	}
	return res
}

// records leaves out those that are of the group itself, and the blocks that wait for deletion.
func (w *world) records() map[string]string {
	all := map[string]string{}
	err := w.view().Scan(nil, nil, func(key, val []byte) bool {
		_, block, _, _ := tree.DecodeBlock(key, val)
		ofGroup := len(key) == 1 || key[0] == spaceResidence || slices.ContainsFunc(
			[][]byte{keyLastLayer(), keyLastSnapshot(), keyClusterVersion(), keyHandover()}, func(k []byte) bool { return slices.Equal(k, key) })
		if !ofGroup && key[0] != 'F' && block.State != tree.BlockFreed {
			all[string(key)] = string(val)
		}
		return true
	})
	if err != nil {
		w.t.Fatal(err)
	}
	return all
}

// work also writes the records that the model does not follow.
func (m *movingScenario) work(steps int) {
	for range steps {
		m.step()
		d := pick(m.r, m.drives)
		switch m.r.IntN(40) {
		case 0, 1:
			m.changeTimeline(d)
		case 2:
			m.do(&Follow{Drive: d.id, Keep: 20})
			m.do(&SetLimits{Drive: d.id, Limits: meta.Limits{MaxOps: 1}})
			m.do(&SetPacking{Drive: d.id, After: 1})
			m.do(&SetSharedPages{Drive: d.id, On: true})
			m.do(&SetTiers{Drive: d.id})
			m.do(&SetSchedule{Drive: d.id, Schedule: meta.Schedule{Every: 1, Keep: 1}})
			m.do(&AllocGroups{Session: d.session.Session, N: 1})
			m.do(&Revoke{Drive: d.id, Tokens: meta.Tokens{ID: meta.TokenID{1}}})
			m.do(&WriteLog{Session: d.session.Session})
		case 3, 4:
			m.must(tree.ScanBlocks(m.view(), chunk.BlockID{}, func(id chunk.BlockID, _ tree.BlockRec) bool {
				copies := []meta.BlockCopy{{ID: id, Server: 2}}
				if m.r.IntN(8) == 0 {
					m.do(pick(m.r, []Internal{&CopiesLost{copies}, &CopiesDone{copies}}))
				}
				return true
			}))
		case 5:
			forgetFreed(m.world)
			forgetFreed(pick(m.r, m.groups))
		}
	}
}

func forgetFreed(w *world) {
	freed, err := tree.FreedBlocks(w.view(), tree.FreedKey{}, 1<<62, 1000)
	if err != nil {
		w.t.Fatal(err)
	}
	op := new(ForgetFreed)
	for _, f := range freed {
		op.Keys = append(op.Keys, f.Key)
	}
	w.commit(op)
}

// handoverRun takes the place of the source's leader.
type handoverRun struct {
	from, to *world
	copier   *MoveCopier
	id       uint64
}

func beginHandover(from, to *world, drive meta.DriveID) *handoverRun {
	from.t.Helper()
	own, _ := LayerBase(from.view())
	other, _ := LayerBase(to.view())
	from.commit(&BeginMove{ID: uint64(from.now()), Drive: drive, To: to.m.Group, Base: max(own, other)})
	move, _ := ReadMove(from.view())
	from.written = map[string]bool{}
	return &handoverRun{from, to, NewMoveCopier(from.m.Group, move), move.ID}
}

// send delivers the next batch twice.
func (r *handoverRun) send() error {
	written := slices.Sorted(maps.Keys(r.from.written))
	clear(r.from.written)
	batch, err := r.copier.Next(r.from.view(), written)
	for i := 0; i < 2 && batch != nil && err == nil; i++ {
		o := r.to.internal(batch)
		_, err = o.Unpack()
	}
	return err
}

func (r *handoverRun) catchUp() (err error) {
	for more := true; more && err == nil; more = !r.copier.CaughtUp() {
		err = r.send()
	}
	return err
}

func (r *handoverRun) freeze() meta.Outcome {
	return r.from.internal(&FreezeMove{ID: r.id, Members: r.copier.Move().Members})
}

func (r *handoverRun) advance(w *world, from, to MovePhase) {
	w.t.Helper()
	w.commit(&AdvanceMove{ID: r.id, From: from, To: to, Batches: r.copier.Move().Batches})
}

// purge starts over once, as a new leader does.
func (r *handoverRun) purge(w *world) {
	move, err := ReadMove(w.view())
	for from, restarted := []byte{}, false; from != nil && err == nil; restarted = true {
		var op *PurgeMove
		op, from, err = move.NextPurge(w.view(), from)
		if !restarted {
			op.Keys, from = op.Keys[:len(op.Keys)/2], []byte{}
		}
		w.commit(op)
	}
	for after, more := (tree.FreedKey{}), true; more && err == nil; more = after != (tree.FreedKey{}) {
		var op *ForgetFreed
		if op, after, err = move.NextFreedPurge(w.view(), after); err == nil {
			w.commit(op)
		}
	}
	if err != nil {
		w.t.Fatal(err)
	}
	r.advance(w, move.Phase, NoMove)
}

func (r *handoverRun) complete() {
	r.from.t.Helper()
	err := r.catchUp()
	if o := r.freeze(); err == nil && o.Err == nil {
		err = r.catchUp()
	} else if err == nil {
		err = o.Err
	}
	if err != nil {
		r.from.t.Fatal(err)
	}
	r.advance(r.from, MoveFrozen, MoveLeft)
	r.advance(r.to, MoveReceiving, MoveArrived)
	r.advance(r.to, MoveArrived, NoMove)
	r.purge(r.from)
}

// wantOwner checks which group, if any, serves the drives and their sessions.
func (m *movingScenario) wantOwner(owner *world) {
	m.t.Helper()
	for _, w := range m.groups {
		for _, d := range m.drives {
			_, driveErr := LoadDrive(w.view(), d.id)
			_, sessionErr := FindSession(w.view(), d.session.Session)
			if (driveErr == nil) != (w == owner) || (sessionErr == nil) != (w == owner) {
				m.t.Fatalf("group %d has drive %d: %v, and its session: %v", w.m.Group, d.id, driveErr, sessionErr)
			}
		}
	}
}

func (m *movingScenario) move(cut cutOff) {
	from := m.world
	to := m.groups[(int(from.m.Group)+m.r.IntN(2))%3]
	r := beginHandover(from, to, pick(m.r, m.drives).id)
	members := len(r.copier.Move().Members)
	for range 6 {
		m.must(r.send())
		m.work(m.r.IntN(15))
		to.commit(&Reclaim{Budget: 1000})
		m.wantOwner(from)
	}
	m.must(r.catchUp())
	m.counts["joined"] += len(r.copier.Move().Members) - members
	phase := MoveCopying
	if cut != whileCopying {
		m.freeze(r)
		phase = MoveFrozen
	}
	if cut != whileCopying && cut != afterFreeze {
		m.must(r.catchUp())
		m.wantOwner(nil)
	}
	if cut == neverCut || cut == afterDecision {
		m.finish(r, cut)
	} else {
		r.advance(from, phase, NoMove)
		wantKind(m.t, from.internal(&AdvanceMove{ID: r.id, From: MoveFrozen, To: MoveLeft}), errs.Stale)
		r.advance(to, MoveReceiving, MoveDiscarding)
		r.purge(to)
		m.counts["undone"]++
	}
	from.written = nil
	m.wantOwner(m.world)
	if from != m.world {
		sweepFormerForks(from, r.copier.Move().Drives())
	}
	for i, w := range m.groups {
		if left := w.records(); w != m.world && !maps.Equal(left, m.others[i]) {
			maps.DeleteFunc(left, func(k, val string) bool { return m.others[i][k] == val })
			m.t.Fatalf("group %d has lost records, or has kept %q", w.m.Group, slices.Sorted(maps.Keys(left)))
		}
		m.must(tree.CheckBlocks(w.view(), m.problem))
		m.must(CheckFamilies(w.view(), m.problem))
	}
}

// sweepFormerForks forgets the closed sessions of forks that were deleted before a move. They stay for the old group's sweep.
func sweepFormerForks(w *world, members []meta.DriveID) {
	closed, err := Closed(w.view(), 0, 1000)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, s := range closed {
		if !slices.Contains(members, s.Drive) {
			w.commit(&Swept{Session: s.ID})
		}
	}
}

// freeze has a merge in its way first, and changes after the last batch.
func (m *movingScenario) freeze(r *handoverRun) {
	d := pick(m.r, m.drives)
	m.do(&BeginMerge{Drive: d.id, ID: 1, From: meta.Version{Drive: d.id}})
	wantKind(m.t, r.freeze(), errs.Again)
	m.do(&AdvanceMerge{d.id, 1})
	m.counts["waited for a merge"]++
	m.changeFiles(d)
	if o := r.freeze(); o.Err != nil {
		m.t.Fatal(o.Err)
	}
	m.wantOwner(nil)
	wantKind(m.t, m.op(d.session, 1<<40, mkdir("frozen")), errs.Expired)
	wantKind(m.t, m.internal(&InitDrive{Drive: d.id}), errs.Unavailable)
	wantKind(m.t, m.internal(&CloseSession{Session: d.session.Session}), errs.Unavailable)
	m.do(&Reclaim{Budget: 1000})
}

func (m *movingScenario) finish(r *handoverRun, cut cutOff) {
	r.advance(r.from, MoveFrozen, MoveLeft)
	if cut == afterDecision {
		wantKind(m.t, r.from.internal(&AdvanceMove{ID: r.id, From: MoveFrozen, To: NoMove}), errs.Stale)
		m.do(&Reclaim{Budget: 1000})
	}
	m.wantOwner(nil)
	r.advance(r.to, MoveReceiving, MoveArrived)
	wantKind(m.t, r.to.internal(&AdvanceMove{ID: r.id, From: MoveReceiving, To: MoveDiscarding}), errs.Stale)
	r.to.skew += r.from.now() - r.to.now()
	m.world, m.relocation = r.to, nil
	m.wantOwner(r.to)
	if o := r.from.internal(&InitDrive{Drive: m.drives[0].id}); o.Err == nil || meta.MovedTo(o.Err) != r.to.m.Group {
		m.t.Fatalf("the old group answers %v", o.Err)
	}
	m.work(10)
	r.advance(r.to, MoveArrived, NoMove)
	r.purge(r.from)
	m.counts["moved"]++
}

// twoGroups returns group 2 with a drive, a session and a block, and the empty group 1.
func twoGroups(t *testing.T) (from, to *world, block chunk.BlockID) {
	from, to, block = newWorld(t, 2), newWorld(t, 1), chunk.BlockID{7}
	from.commit(&RaiseVersion{Version: meta.ClusterV4})
	to.commit(&RaiseVersion{Version: meta.ClusterV4})
	s := from.session(1, meta.Capability{Path: "/"})
	ino := from.op(s, 1, &meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular}).Result.(*meta.EntryResult).Attr.Ino
	write := &meta.Write{
		Ino: ino, Extents: []meta.Extent{{Len: 3, Kind: meta.ExtentBlock, Block: block}},
		Blocks: []meta.NewBlock{{ID: block, Epoch: 1, Len: 3, Acked: []chunk.ServerID{1}}},
	}
	if o := from.op(s, 2, write); o.Err != nil {
		t.Fatal(o.Err)
	}
	return from, to, block
}

// Work on a block that a group began before it left, or before it arrived, lists no copy for deletion.
func TestOnlyTheOwnerDropsCopies(t *testing.T) {
	from, to, block := twoGroups(t)
	conversion := tree.Conversions{List: []tree.Conversion{{ID: block, From: 1, Epoch: 1, Copies: []chunk.ServerID{1}, Layout: chunk.Layout{Bucket: "b"}}}}
	wantKept := func(w *world) {
		t.Helper()
		move := tree.BlockMove{ID: block, From: 1, Added: []chunk.ServerID{2}, Dropped: []chunk.ServerID{1}}
		wantKind(t, w.internal(&MoveBlocks{Epoch: 2, Moves: []tree.BlockMove{move}}), errs.Unavailable)
		w.commit(&ConvertBlocks{Next: conversion})
		w.commit(&ConvertBlocks{Done: conversion})
		pending, err := BlockPending(w.view(), chunk.Info{ID: chunk.BlockID{8}, Owner: chunk.Owner{Group: 2, Drive: 1, Session: 1}})
		if err != nil || !pending || slices.ContainsFunc(slices.Collect(maps.Keys(w.records())), func(k string) bool { return k[0] == 'Y' }) {
			t.Fatalf("group %d would delete copies: pending %v, %v", w.m.Group, pending, err)
		}
	}
	r := beginHandover(from, to, 1)
	if err := r.catchUp(); err != nil {
		t.Fatal(err)
	}
	wantKept(to)
	r.freeze()
	wantKept(from)
	r.advance(from, MoveFrozen, NoMove)
	r.advance(to, MoveReceiving, MoveDiscarding)
	r.purge(to)
	wantKept(to)
	beginHandover(from, to, 1).complete()
	wantKept(from)
}

func TestMovesThatAreRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		prepare func(from, to *world, block chunk.BlockID)
		want    errs.Kind
	}{
		"tier policy": {func(from, _ *world, _ chunk.BlockID) {
			from.commit(&SetTiers{Drive: 1, Policy: meta.TierPolicy{Erasure: erasure.Scheme{Data: 2, Parity: 1}}})
		}, errs.Unsupported},
		"cold block": {func(from, _ *world, block chunk.BlockID) {
			c := tree.Conversions{List: []tree.Conversion{{ID: block, From: 1, Epoch: 1, Copies: []chunk.ServerID{1}, Layout: chunk.Layout{Bucket: "b"}}}}
			from.commit(&ConvertBlocks{Next: c})
			from.commit(&ConvertBlocks{Done: c})
		}, errs.Unsupported},
		"surplus copy": {func(from, _ *world, block chunk.BlockID) {
			from.commit(&MoveBlocks{Epoch: 2, Moves: []tree.BlockMove{{ID: block, From: 1, Added: []chunk.ServerID{2}, Dropped: []chunk.ServerID{1}}}})
		}, errs.Busy},
		"other move": {func(_, to *world, _ chunk.BlockID) {
			to.commit(&InitDrive{Drive: 2})
			to.commit(&BeginMove{Drive: 2, To: 3})
		}, errs.Busy},
		"same session id": {func(from, to *world, _ chunk.BlockID) {
			sessions, _ := Sessions(from.view())
			tx := to.db.Begin()
			store(tx, keyClosed(sessions[0].ID), &sessions[0])
			tx.Commit()
		}, errs.Exist},
	} {
		from, to, block := twoGroups(t)
		r := beginHandover(from, to, 1)
		tt.prepare(from, to, block)
		err := r.catchUp()
		if err == nil {
			o := r.freeze()
			_, err = o.Unpack()
		}
		if err == nil {
			err = r.catchUp()
		}
		if !errs.Is(err, tt.want) || errs.HintOf(err) == "" {
			t.Errorf("%s: %v, want %v with a hint", name, err, tt.want)
		}
	}
}

// The drive keeps what its old group has revoked, its snapshots keep their order, and its session keeps its id.
func TestGroupWideFactsFollowADrive(t *testing.T) {
	from, to, _ := twoGroups(t)
	from.skew = 18e17
	from.commit(&RevokeAll{})
	revoked, valid := &meta.TokenFacts{Issued: from.now()}, &meta.TokenFacts{Issued: from.now() + 1}
	from.commit(&CreateSnapshot{Drive: 1, Name: "first"})
	from.index = 1000
	s := from.session(2, meta.Capability{Path: "/"})
	to.skew = from.now()
	to.commit(&RevokeAll{})
	beginHandover(from, to, 1).complete()
	if CheckRevoked(to.view(), 1, revoked) == nil || CheckRevoked(to.view(), 1, valid) != nil {
		t.Error("the move has changed which tokens are valid")
	}
	to.commit(&CreateSnapshot{Drive: 1, Name: "second"})
	if list, _ := Snapshots(to.view(), 1); list[0].Name != "first" {
		t.Errorf("snapshots %v", list)
	}
	to.index = uint64(s.Session)>>sessionPosBits - 1
	items := slices.Repeat([]Item{{Internal: &ForgetFreed{}}}, int(s.Session%(1<<sessionPosBits)))
	open := &OpenSession{Open: meta.Open{Nonce: [16]byte{3}, Capability: meta.Capability{Drive: 1, Path: "/"}}}
	if other := to.apply(append(items, Item{Internal: open})...)[len(items)].Result.(*meta.SessionResult); other.Session == s.Session {
		t.Error("a new session has the id of one that has moved")
	}
	to.commit(&RevokeAll{})
	if CheckRevoked(to.view(), 1, valid) == nil {
		t.Error("a later recovery of the new group leaves the token valid")
	}
}
