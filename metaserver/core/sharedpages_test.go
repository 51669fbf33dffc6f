package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestChangeWaitsForAReaderOfSharedPages(t *testing.T) {
	w, _, f := two(t, "")
	w.apply(&state.Entry{Items: []state.Item{{Internal: &state.SetSharedPages{Drive: 1, On: true}}}})
	truncate := &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: 1}
	wantLock(t, w.call(1, 1, &meta.SetLock{Lock: meta.SharedPagesLock(f, meta.LockShared)}), 0)

	w.op(2, 1, truncate)
	w.nothing(2)
	w.later(w.s.tickInterval())
	wantLock(t, take[*meta.Reply](w, 2), errs.Busy)
	wantLock(t, w.call(2, 2, truncate), errs.Busy) // as for the next page of a mapping

	w.later(w.s.tickInterval())
	w.op(2, 3, truncate)
	w.later(w.s.tickInterval() / 2)
	w.nothing(2)
	wantLock(t, w.call(1, 2, &meta.SetLock{Lock: meta.SharedPagesLock(f, meta.Unlocked)}), 0)
	wantLock(t, take[*meta.Reply](w, 2), 0)
}
