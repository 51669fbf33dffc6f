package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestSpeculativeListingRecallsNothing(t *testing.T) {
	for _, write := range []bool{false, true} {
		w, d, f := two(t, "")
		w.call(2, 1, wantWrite(f))
		kind := map[bool]string{false: "r", true: "w"}[write]
		list := &meta.ListDir{Dir: 1, Limit: 10, Maps: true, Write: write, Speculative: true}
		wantGrants(t, w.call(1, 1, list), "1"+kind+" "+show64(d)+kind)
		w.nothing(2)

		// Nothing at all is granted in a directory that another session writes.
		w.frame(1, &meta.Release{Leases: []meta.Grant{{Ino: 1}, {Ino: d}}})
		w.call(2, 2, wantWrite(1))
		wantGrants(t, w.call(1, 2, list), "")
		w.nothing(2)
	}
}

func TestSpeculativeListingTakesWriteLeasesOnlyOnRequest(t *testing.T) {
	w, d, f := two(t, "")
	w.call(1, 1, wantWrite(1))
	w.call(2, 1, &meta.GetAttr{Ino: f})
	for i, want := range []meta.LeaseKind{meta.LeaseRead, meta.LeaseWrite} {
		w.call(1, meta.OpID(2+i), &meta.ListDir{Dir: 1, Limit: 10, Write: want == meta.LeaseWrite, Speculative: true})
		if free, shared := w.s.Lease(w.ids[1], d), w.s.Lease(w.ids[1], f); free != want || shared != meta.LeaseRead {
			t.Errorf("leases %d and %d, want %d and a read lease", free, shared, want)
		}
		w.nothing(2)
	}
}

func TestRequestedListingWaitsForWriters(t *testing.T) {
	w, _, f := two(t, "")
	w.call(2, 1, wantWrite(f))
	w.op(1, 1, &meta.ListDir{Dir: 1, Limit: 10, Maps: true})
	rec := w.wantRecall(2, show64(f)+" downgrade")
	w.nothing(1)
	w.frame(2, &meta.Ack{Recall: rec.ID})
	if r := take[*meta.Reply](w, 1); len(r.Grants) != 3 {
		t.Errorf("grants %s", grants(r))
	}
}

// A listing for writing takes the files of the session's own directory with one recall.
func TestListingTakesOverFiles(t *testing.T) {
	w, _, f := two(t, "")
	wantGrants(t, w.call(2, 1, wantWrite(f)), show64(f)+"w")
	wantGrants(t, w.call(1, 1, wantWrite(1)), "1w")
	w.op(1, 2, &meta.ListDir{Dir: 1, Limit: 10, Write: true})
	recall := w.wantRecall(2, show64(f)+" release")
	w.frame(2, &meta.Ack{Recall: recall.ID})
	if reply := take[*meta.Reply](w, 1); !slices.Contains(reply.Grants, meta.Grant{Ino: f, Kind: meta.LeaseWrite}) {
		t.Fatalf("grants %s", grants(reply))
	}
}

// A removal in the session's log concerns only inodes on which it has the write lease.
func TestOwnRemovalDuringListing(t *testing.T) {
	w, d, f := two(t, "")
	w.call(1, 1, wantWrite(1))
	w.call(1, 2, wantWrite(f))
	w.hold = holdReads
	w.op(1, 3, &meta.ListDir{Dir: 1, Limit: 10, Write: true})
	stale := w.readByHand()
	w.hold = nil
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 1, Op: &meta.Unlink{Parent: 1, Name: "f"}}}})
	take[*meta.LogAck](w, 1)
	w.step(stale)
	wantGrants(t, take[*meta.Reply](w, 1), show64(d)+"w")
}
