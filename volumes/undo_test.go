package volumes

import (
	"testing"

	"agentdrive/internal/errs"
)

func TestRollbackWithUndo(t *testing.T) {
	f := newFixture(t)
	ctx, d := t.Context(), f.open(OpenOptions{Holder: "a"})
	f.check(f.store(d, 1))
	_, err := f.admin.Snapshot(ctx, f.ref, "one")
	f.check(err)
	f.check(f.store(d, 2))
	f.check(d.Close(ctx))
	wantContent := func(want byte) {
		d := f.open(OpenOptions{Holder: "b"})
		f.wantContent(d, want)
		f.check(d.Close(ctx))
	}
	_, err = f.admin.RollbackWithUndo(ctx, f.ref, "one", "one")
	f.wantError(err, errs.Exist, "already has a snapshot")
	wantContent(2)
	_, err = f.admin.RollbackWithUndo(ctx, f.ref, "one", "undo")
	f.check(err)
	wantContent(1)
	_, err = f.admin.Rollback(ctx, f.ref, "undo")
	f.check(err)
	wantContent(2)
}
