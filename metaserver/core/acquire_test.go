package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// An Acquire whose read fails must not leave its inodes latched.
func TestFailedAcquireReleasesItsLatches(t *testing.T) {
	w, _, f := two(t, "")
	w.hold = holdReads
	w.op(1, 1, wantWrite(f))
	failed := w.readByHand()
	failed.Outcome = meta.Failed(errs.E("read", errs.IO, "", nil))
	w.step(failed)
	w.release()
	if r := take[*meta.Reply](w, 1); r.Outcome.Err == nil {
		t.Fatalf("outcome %+v", r.Outcome)
	}
	w.call(2, 1, &meta.SetAttr{Ino: f, Set: meta.SetMode})
}
