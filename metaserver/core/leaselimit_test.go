package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

// A session over the limit has its oldest read leases recalled. Write leases stay.
func TestTooManyLeases(t *testing.T) {
	w, dir, own := two(t, "")
	w.s.cfg.MaxLeases = 3
	var files []meta.Ino
	for i := range 4 {
		files = append(files, made(t, w.call(9, meta.OpID(10+i), mkdirIn(dir, fmt.Sprint("x", i)))))
	}
	wantGrants(t, w.call(1, 1, wantWrite(own)), fmt.Sprintf("%dw", own))
	look := func(i int) {
		t.Helper()
		wantGrants(t, w.call(1, meta.OpID(2+i), &meta.GetAttr{Ino: files[i]}), fmt.Sprintf("%dr", files[i]))
	}
	look(0)
	look(1)
	w.nothing(1)
	look(2)
	r := w.wantRecall(1, fmt.Sprintf("%d release", files[0]))
	look(3) // one recall at a time
	w.nothing(1)
	w.frame(1, &meta.Ack{Recall: r.ID})
	w.later(w.s.tickInterval())
	r = w.wantRecall(1, fmt.Sprintf("%d release", files[1]))
	w.frame(1, &meta.Ack{Recall: r.ID})
	w.later(w.s.tickInterval())
	w.nothing(1)
	if w.s.Lease(w.ids[1], own) != meta.LeaseWrite || w.s.Lease(w.ids[1], files[2]) != meta.LeaseRead {
		t.Error("more leases ended than were recalled")
	}
	if n := w.s.Stats().Crowded; n != 2 {
		t.Errorf("%d leases were asked back", n)
	}
}

// Released leases do not accumulate in leaseAges.
func TestAgesAreForgotten(t *testing.T) {
	w, _, f := two(t, "")
	for i := range meta.OpID(3 * leaseLimitBatch) {
		w.call(1, 1+i, &meta.GetAttr{Ino: f})
		w.frame(1, &meta.Release{Leases: []meta.Grant{{Ino: f}}})
	}
	if n := len(w.s.sessions.byID[w.ids[1]].leases.ages.list); n > 2*leaseLimitBatch {
		t.Errorf("%d ages of no lease", n)
	}
}
