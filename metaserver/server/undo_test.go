package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestUndoSnapshotIsNeverStale(t *testing.T) {
	w := newCold(t)
	w.snapshot("s")
	w.snapshot("undo") // by an attempt that was abandoned
	w.se.file("later")
	call := &meta.UndoCall{SnapshotCall: meta.SnapshotCall{Group: 1, Drive: w.demo.ID, Name: "s", Request: 7, Force: true}, Undo: "undo"}
	if err := w.mc.Leader(w.ctx, 1, meta.CallRollbackWithUndo, call, new(meta.MergeReply)); !errs.Is(err, errs.Exist) {
		t.Fatalf("with an older undo snapshot: %v", err)
	}
	w.must(w.mc.RollbackWithUndo(w.ctx, "demo", meta.SnapshotCall{Name: "s", Force: true}, "undo"))

	w.se.file("last")
	call.Undo = "again"
	for range 2 { // as after a lost reply
		w.call(1, meta.CallRollbackWithUndo, call, new(meta.MergeReply))
	}
	for undo, file := range map[string]string{"undo": "/later", "again": "/last"} {
		diff, err := w.mc.Diff(w.ctx, "demo", "demo@"+undo, "", "")
		if err != nil || len(diff.Changes) != 1 || string(diff.Changes[0].Path) != file {
			t.Errorf("%s differs from the drive by %+v, %v", undo, diff.Changes, err)
		}
	}
	w.fsck(false)
}
