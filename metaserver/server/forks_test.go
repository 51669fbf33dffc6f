package server

import (
	"bytes"
	"fmt"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (w *cold) fork(from, name string) meta.DriveInfo {
	w.t.Helper()
	d, err := w.mc.Fork(w.ctx, from, name)
	w.must(err)
	return d
}

func (w *cold) snapshot(name string) {
	w.t.Helper()
	_, err := w.mc.CreateSnapshot(w.ctx, "demo", name, "")
	w.must(err)
}

func TestForkReadsOnlyWhatItInherited(t *testing.T) {
	w := newSharedBlock(t)
	fork, sibling := w.open(w.fork("demo", "one")), w.open(w.fork("demo", "two"))
	g, ref := fork.welcome.Grant, mapOf(fork, w.a).Blocks[0]
	if got, err := w.get(g, ref, 0, ref.Len); err != nil || !bytes.Equal(got, w.data[100:][:70_000]) {
		t.Errorf("an inherited file: wrong data or %v", err)
	}
	w.wantKind("the rest of its block", errs.Refused, g, meta.BlockRef{ID: w.block.ID}, 0, 100)
	w.wantKind("another fork's proof", errs.NotExist, sibling.welcome.Grant, ref, 0, 1)
	for i, writer := range []*session{w.se, sibling} {
		later := writer.publish(writer.file("later"), chunk.BlockID{1, byte(i)}, 1, 2, 3)
		w.wantKind("a later block", errs.Refused, g, meta.BlockRef{ID: later.ID, Proof: ref.Proof}, 0, 1)
		if err := fork.try(naming(w.b, later.ID, 0, 1)); !errs.Is(err, errs.Invalid) {
			t.Errorf("naming a later block: %v", err)
		}
	}
}

func TestBlocksOfADeletedParentFollowItsFork(t *testing.T) {
	w := newSharedBlock(t)
	w.demo = w.fork("demo", "one")
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: "demo", Force: true}, &meta.Empty{})
	w.set(erasure.Scheme{}, testBucket)
	w.settle()
	if rec := w.record(len(w.blocks) - 1); rec.Cold == nil || !rec.Cold.InS3() {
		t.Fatalf("the block was not moved: %+v", rec)
	}
	fork := w.open(w.demo)
	if got, err := w.get(fork.welcome.Grant, mapOf(fork, w.b).Blocks[0], 0, 100); err != nil || !bytes.Equal(got, w.data[70_100:][:100]) {
		t.Errorf("wrong data or %v", err)
	}
}

// A fork whose creation was interrupted is completed or removed, but never becomes an empty drive.
func TestInterruptedFork(t *testing.T) {
	w := newSharedBlock(t)
	for name, snapshot := range map[string]string{"completed": "", "removed": "gone"} {
		_, err := w.srv.replicas.root.submit(w.ctx, &state.CreateFork{Name: name, Group: 1, From: meta.Version{Drive: w.demo.ID, Snapshot: snapshot}})
		w.must(err)
	}
	wantError(t, w.srv.newClusterMaintainer().pass(w.ctx), errs.NotExist, "no snapshot")
	if diff, err := w.mc.Diff(w.ctx, "demo", "completed", "", ""); err != nil || len(diff.Changes) > 0 {
		t.Errorf("the completed fork differs: %+v, %v", diff, err)
	}
	_, err := w.mc.History(w.ctx, "removed", false)
	wantError(t, err, errs.NotExist, `no drive "removed"`)
}

// A rollback that has lost its leader is applied if it was committed, and otherwise discarded.
func TestAbandonedRollback(t *testing.T) {
	w := newCold(t)
	h := w.srv.replicas.get(1)
	w.snapshot("s")
	w.se.file("later")
	for _, commit := range []bool{false, true} {
		_, err := h.submit(w.ctx, &state.BeginMerge{Drive: w.demo.ID, ID: 1, From: meta.Version{Drive: w.demo.ID, Snapshot: "s"}})
		w.must(err)
		w.must(h.view(func(v kv.View) error {
			m, _, err := state.MergeInto(v, w.demo.ID)
			w.must(err)
			_, err = m.Stage(v, "", 1, func(page *state.StagePatch) error {
				page.Commit = commit
				_, err := h.submit(w.ctx, page)
				return err
			})
			return err
		}))
		w.must(h.merger.finishAbandoned())
		if err := w.se.try(&meta.Lookup{Parent: meta.RootIno, Name: "later"}); errs.Is(err, errs.NotExist) != commit {
			t.Errorf("committed %v: %v", commit, err)
		}
		w.fsck(false)
	}
}

// An election can hide the outcome of a creation, before or after the drive has got its root.
func TestRepeatedCreationFindsItsOwnDrive(t *testing.T) {
	w := newCold(t)
	_, err := w.srv.replicas.root.submit(w.ctx, &state.CreateFork{Name: "interrupted", Request: 7}) // without a choice of group
	w.must(err)
	for _, name := range []string{"interrupted", "new"} {
		var first, second meta.DriveInfo
		w.call(0, meta.CallCreate, &meta.DriveCall{Name: name, Request: 7}, &first)
		w.open(first).file("kept")
		w.call(0, meta.CallCreate, &meta.DriveCall{Name: name, Request: 7}, &second)
		if err := w.open(second).try(&meta.Lookup{Parent: meta.RootIno, Name: "kept"}); first != second || err != nil {
			t.Errorf("%s: got %+v, then %+v, in which the lookup gives %v", name, first, second, err)
		}
		_, err := w.mc.CreateDrive(w.ctx, name)
		wantError(t, err, errs.Exist, fmt.Sprintf("exists (id %d)", first.ID))
	}
	w.fsck(false)
}

// A call is repeated when its reply is lost.
func TestRepeatedRollbackAndMergeApplyOnce(t *testing.T) {
	w := newCold(t)
	w.snapshot("s")
	fork := w.fork("demo", "one")
	inFork := w.open(fork)
	for _, attempt := range []string{"first", "second"} {
		w.se.file("own-" + attempt)
		inFork.file("fork-" + attempt)
		var rollback, merge meta.MergeReply
		w.call(1, meta.CallRollbackDrive, &meta.SnapshotCall{Group: 1, Drive: w.demo.ID, Name: "s", Request: 7}, &rollback)
		w.call(1, meta.CallMerge, &meta.MergeCall{Group: 1, Drive: fork.ID, Request: 8}, &merge)
		if !rollback.Applied || rollback.Removed != 1 || !merge.Applied || merge.Added != 1 {
			t.Errorf("%s attempt: %+v, %+v", attempt, rollback, merge)
		}
	}
	for name, want := range map[string]bool{"own-first": false, "fork-first": true, "own-second": true, "fork-second": false} {
		if err := w.se.try(&meta.Lookup{Parent: meta.RootIno, Name: name}); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
	w.fsck(false)
}

func TestMergeAfterRollbackBetweenMerges(t *testing.T) {
	w := newCold(t)
	fork := w.open(w.fork("demo", "one"))
	merge := func(added, removed uint64) {
		t.Helper()
		if r, err := w.mc.Merge(w.ctx, "one", "", false); err != nil || !r.Applied || r.Added != added || r.Removed != removed {
			t.Fatalf("got %+v, %v; want %d added and %d removed", r, err, added, removed)
		}
	}
	fork.file("x")
	merge(1, 0)
	w.snapshot("between")
	fork.do(&meta.Unlink{Parent: meta.RootIno, Name: "x"})
	merge(0, 1)
	w.settle()
	_, err := w.mc.Rollback(w.ctx, "demo", "between")
	w.must(err)
	merge(0, 1)
	w.fsck(false)
}

// Programs that have the file open must not be left with an unlinked one.
func TestLaterMergesKeepTheInode(t *testing.T) {
	w := newCold(t)
	fork := w.open(w.fork("demo", "one"))
	merge := func() meta.Attr {
		_, err := w.mc.Merge(w.ctx, "one", "", false)
		w.must(err)
		return w.se.do(&meta.Lookup{Parent: meta.RootIno, Name: "log"}).(*meta.EntryResult).Attr
	}
	file := fork.file("log")
	first := merge()
	for _, change := range []meta.SetAttr{{Ino: file, Set: meta.SetMtime, Mtime: 5}, {Ino: file, Set: meta.SetSize, Size: 9}} {
		fork.do(&change)
		if got := merge(); got.Ino != first.Ino || got.Size != change.Size {
			t.Errorf("after %+v: %+v, want inode %d", change, got, first.Ino)
		}
	}
	w.fsck(false)
}

func TestFsckNamesDamagedFilesOfSnapshots(t *testing.T) {
	w := &cold{moving: &moving{world: newWorld(t)}}
	se := w.open(w.drive("demo"))
	file := se.file("f")
	block := se.publish(file, chunk.BlockID{1}, 1, 2, 3)
	w.snapshot("s")
	se.do(&meta.SetAttr{Ino: file, Set: meta.SetSize})
	for _, server := range block.Acked {
		w.lose(block.ID, server)
	}
	w.fsck(false, "damaged-file demo@s /f")
}
