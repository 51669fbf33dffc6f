package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func testMergeService(t *testing.T, w *world) {
	merges, parent := &mergeService{replicas: w.srv.replicas, snapshots: w.srv.snapshots}, w.drive("parent")
	before := meta.SnapshotCall{Group: 1, Drive: parent.ID, Name: "before"}
	must(w.srv.snapshots.create(w.ctx, &before))
	fork := must(w.srv.drives.fork(w.ctx, &meta.ForkCall{From: "parent", Name: "fork"}))
	w.open(*fork).file("new")
	wantFile := func(when string, want bool) {
		t.Helper()
		_, err := read(w.srv.replicas.get(1).view, func(v kv.View) (meta.Result, error) {
			return state.Read(v, parent.ID, &meta.Lookup{Parent: meta.RootIno, Name: "new"})
		})
		if (err == nil) != want {
			t.Fatalf("the file %s: %v", when, err)
		}
	}

	_, err := merges.merge(w.ctx, &meta.MergeCall{Group: 1, Drive: fork.ID, Prefer: "mine"})
	wantError(t, err, errs.Invalid, "not a side")
	_, err = merges.merge(w.ctx, &meta.MergeCall{Group: 1, Drive: parent.ID})
	wantError(t, err, errs.Invalid, "not a fork")
	for _, dryRun := range []bool{true, false} {
		got := must(merges.merge(w.ctx, &meta.MergeCall{Group: 1, Drive: fork.ID, DryRun: dryRun}))
		if got.Applied == dryRun || got.Added != 1 || got.Target != "parent" {
			t.Errorf("dry run %v: %+v", dryRun, got)
		}
		wantFile("after the call", !dryRun)
	}

	absent := meta.SnapshotCall{Group: 1, Drive: parent.ID, Name: "absent"}
	_, err = merges.rollbackDrive(w.ctx, &absent)
	wantError(t, err, errs.NotExist, "no snapshot")
	_, err = merges.checkRollback(w.ctx, &meta.CheckRollbackCall{SnapshotCall: absent})
	wantError(t, err, errs.NotExist, "no snapshot")
	_, err = merges.rollbackWithUndo(w.ctx, &meta.UndoCall{SnapshotCall: before, Undo: "a/b"})
	wantError(t, err, errs.Invalid, "")
	must(merges.checkRollback(w.ctx, &meta.CheckRollbackCall{SnapshotCall: before}))
	wantFile("after refusals and a check", true)

	must(merges.rollbackWithUndo(w.ctx, &meta.UndoCall{SnapshotCall: before, Undo: "undo"}))
	wantFile("after the rollback", false)
	must(merges.rollbackDrive(w.ctx, &meta.SnapshotCall{Group: 1, Drive: parent.ID, Name: "undo"}))
	wantFile("after undoing it", true)
}
