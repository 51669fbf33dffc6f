package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Each step of a creation or deletion arrives late, after the name has gone on to another state.
func TestLateStepsOfCreationAndDeletion(t *testing.T) {
	w := newWorld(t)
	parent := w.drive("parent")
	record := func(op state.Internal) state.Drive { return must(w.srv.drives.changeDrive(w.ctx, op)) }
	want := func(what string, d state.Drive, exists bool) {
		t.Helper()
		_, contentErr := readBy(w.srv.replicas.get(1).view, state.LiveDrive, d.ID)
		listed, _ := readBy(w.srv.replicas.root.view, state.FindDrive, d.Name)
		if (contentErr == nil) != exists || (listed.ID == d.ID) != exists {
			t.Errorf("%s: the content: %v; the name: %+v", what, contentErr, listed)
		}
	}

	old := record(&state.CreateDrive{Name: "name", Group: 1})
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: "name"}, &meta.Empty{})
	w.call(1, meta.CallInitDrive, &meta.GroupDriveCall{Group: 1, Drive: old.ID, Name: "name"}, &meta.Empty{})
	want("a creation after its deletion", old, false)

	fork := record(&state.CreateDrive{Name: "fork", Group: 1})
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: "fork"}, &meta.Empty{})
	w.call(1, callInitFork, &initForkCall{Drive: driveInfo(fork), From: meta.Version{Drive: parent.ID}}, &meta.Empty{})
	want("a fork after its deletion", fork, false)

	// Maintenance has read a marked record, and acts on it later.
	w.drive("name")
	marked := record(&state.MarkDrive{Name: "name", Deleting: true})
	finish := func(d state.Drive) {
		if err := w.srv.drives.finishDelete(w.ctx, d, false); err != nil && !errs.Is(err, errs.Busy) {
			t.Fatal(err)
		}
	}
	finish(old)
	want("the deletion of an earlier drive", marked, true)

	w.drive("kept")
	refused := record(&state.MarkDrive{Name: "kept", Deleting: true})
	record(&state.MarkDrive{Name: "kept"})
	finish(refused)
	want("a deletion that was refused", refused, true)

	finish(marked)
	want("an interrupted deletion", marked, false)
}
