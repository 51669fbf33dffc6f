package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

// two creates a world with a directory d and a file f in the root, and two sessions
// without leases on streams 1 and 2.
func two(t *testing.T, brk string) (w *world, d, f meta.Ino) {
	w = newWorld(t, brk)
	w.open(9, func(o *meta.Open) { o.Leases = false })
	d = made(t, w.call(9, 1, mkdirIn(1, "d")))
	f = made(t, w.call(9, 2, mk("f")))
	w.open(1)
	w.open(2)
	w.later(3e9)
	return w, d, f
}

// busy has a session change a directory, so that it is not idle, and release its leases.
func (w *world) busy(st StreamID, dir meta.Ino) {
	w.t.Helper()
	w.busyAs++
	ino := made(w.t, w.call(st, 1000+w.busyAs, mkdirIn(dir, fmt.Sprint("busy", w.busyAs))))
	w.frame(st, &meta.Release{Leases: []meta.Grant{{Ino: dir}, {Ino: ino}}})
}

func TestOldClientsGetNoGrants(t *testing.T) {
	w := newWorld(t, "")
	w.open(1, func(o *meta.Open) { o.Leases = false })
	wantGrants(t, w.call(1, 1, mk("f")), "")
	wantGrants(t, w.call(1, 2, &meta.Lookup{Parent: 1, Name: "f"}), "")
}

func TestGrantsOfReads(t *testing.T) {
	w, d, f := two(t, "")
	want := func(r *meta.Reply, inos ...meta.Ino) {
		t.Helper()
		if len(r.Grants) != len(inos) {
			t.Fatalf("grants %s, want %d", grants(r), len(inos))
		}
		for i, g := range r.Grants {
			if g.Ino != inos[i] || g.Kind != meta.LeaseRead {
				t.Fatalf("grants %s, want Read on %v", grants(r), inos)
			}
		}
	}
	want(w.call(1, 1, &meta.Lookup{Parent: 1, Name: "f"}), 1, f)
	want(w.call(1, 2, &meta.Lookup{Parent: 1, Name: "none"}), 1)
	want(w.call(2, 1, &meta.GetAttr{Ino: f}), f)
	want(w.call(2, 2, &meta.ReadMap{Ino: f, Len: 10, Limit: 4}), f)
	want(w.call(2, 3, &meta.GetXattr{Ino: f, Name: "user.x"}), f)
	r := w.call(1, 3, &meta.ReadDir{Dir: 1, Limit: 10, Plus: true})
	if len(r.Grants) != 3 || r.Grants[0].Ino != 1 {
		t.Fatalf("grants %s", grants(r))
	}
	want(w.call(1, 4, &meta.ReadDir{Dir: d, Limit: 10}), d)
	want(w.call(1, 5, &meta.GetAttr{Ino: 1 << 30}))
	want(w.call(1, 6, &meta.StatFS{}))
}

func TestMutationGrantsWriteWithoutOtherHolders(t *testing.T) {
	w, _, _ := two(t, "")
	r := w.call(1, 1, mk("x"))
	x := made(t, r)
	if len(r.Grants) != 2 || r.Grants[0] != (meta.Grant{Ino: 1, Kind: meta.LeaseWrite}) || r.Grants[1] != (meta.Grant{Ino: x, Kind: meta.LeaseWrite}) {
		t.Fatalf("grants %s", grants(r))
	}
	w, _, f := two(t, "")
	w.call(2, 1, &meta.GetAttr{Ino: f})
	w.call(2, 2, &meta.GetAttr{Ino: 1})
	w.op(1, 1, &meta.Unlink{Parent: 1, Name: "f"})
	rec := w.wantRecall(2, "1 names f; "+show64(f)+" release")
	w.nothing(1)
	w.frame(2, &meta.Ack{Recall: rec.ID})
	wantGrants(t, take[*meta.Reply](w, 1), "1r")
	if w.s.Lease(w.ids[2], f) != meta.LeaseNone || w.s.Lease(w.ids[2], 1) != meta.LeaseRead {
		t.Fatal("the holder has not what the recall leaves it")
	}
}

// S1: no mutation is proposed before every other holder has answered.
func TestS1WaitsForAcks(t *testing.T) {
	for _, brk := range []string{"", "S1-no-wait"} {
		w, _, f := two(t, brk)
		w.call(2, 1, &meta.GetAttr{Ino: f})
		w.op(1, 1, &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: 3})
		early := len(w.sent[1]) > 0
		if early != (brk != "") {
			t.Fatalf("break %q: answered before the ack: %v", brk, early)
		}
		if brk == "" {
			rec := w.wantRecall(2, show64(f)+" release")
			w.frame(2, &meta.Ack{Recall: rec.ID})
			wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"w")
		}
	}
}

// S1: an Ack takes effect when the log records before it have been applied.
func TestS1AckWaitsForTheLog(t *testing.T) {
	w, d, _ := two(t, "")
	r := w.call(2, 1, wantWrite(d))
	wantGrants(t, r, show64(d)+"w")
	first := groupOf(w, 2)
	w.op(1, 1, mkdirIn(d, "mine"))
	rec := w.wantRecall(2, show64(d)+" names mine")
	w.hold = holdPropose
	w.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 5, Op: logMake(d, "theirs", first)}}})
	w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 1})
	w.nothing(1)
	if w.s.Lease(w.ids[2], d) != meta.LeaseWrite {
		t.Fatal("the lease is gone before the log is executed")
	}
	// Its log may no longer use the lease.
	w.step(StreamFrame{2, &meta.Log{First: 2, Records: []meta.LogRecord{{Now: 6, Op: logMake(d, "late", first+1)}}}})
	if !w.s.sessions.byID[w.ids[2]].closing {
		t.Fatal("a record behind the ack was taken")
	}
	w.release()
	take[*meta.LogAck](w, 2)
	take[*meta.Reply](w, 1)
}

// S1: a name is looked up again if it may have changed.
func TestS1LooksAgain(t *testing.T) {
	for _, brk := range []string{"", "S1-no-recheck"} {
		w, d, _ := two(t, brk)
		first := groupOf(w, 2)
		w.call(2, 1, wantWrite(d))
		w.op(1, 1, &meta.Unlink{Parent: d, Name: "x"}) // nothing is there yet
		rec := w.wantRecall(2, show64(d)+" names x")
		w.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 5, Op: logMake(d, "x", first)}}})
		take[*meta.LogAck](w, 2)
		w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 1})
		if brk != "" {
			if o := take[*meta.Reply](w, 1).Outcome; o.Err != nil {
				t.Fatal(o.Err)
			}
			if w.s.Lease(w.ids[2], first) != meta.LeaseWrite {
				t.Fatal("broken on purpose, and the victim was recalled")
			}
			continue
		}
		// Session 2 holds the unlinked file, because its log created it.
		rec = w.wantRecall(2, show64(d)+" names x; "+show64(first)+" release")
		w.nothing(1)
		w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 1})
		if o := take[*meta.Reply](w, 1).Outcome; o.Err != nil {
			t.Fatal(o.Err)
		}
	}
}

// S2: a holder whose Ack is awaited is answered at once, without a grant.
func TestS2AnswersWhoOwesAnAck(t *testing.T) {
	for _, brk := range []string{"", "S2-queue"} {
		w, _, f := two(t, brk)
		w.call(2, 1, &meta.Lookup{Parent: 1, Name: "f"})
		w.op(1, 1, &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: 3})
		w.wantRecall(2, show64(f)+" release")
		w.op(2, 2, &meta.GetAttr{Ino: f})
		if brk != "" {
			w.nothing(2)
			continue
		}
		wantGrants(t, take[*meta.Reply](w, 2), "")
		// Its names are not affected, so they may be cached.
		wantGrants(t, w.call(2, 3, &meta.Lookup{Parent: 1, Name: "f"}), "1r")
	}
}

// S3: replies and grants wait for a confirmation that began after the request.
func TestS3Confirms(t *testing.T) {
	for _, brk := range []string{"", "S3-no-confirm"} {
		w, d, f := two(t, brk)
		w.hold = holdConfirms
		w.op(1, 1, &meta.GetAttr{Ino: f})
		w.op(1, 2, wantWrite(d))
		if answered := len(w.sent[1]) > 0; answered != (brk != "") {
			t.Fatalf("break %q: answered unconfirmed: %v", brk, answered)
		}
	}
	// A read that had to wait for a holder is confirmed again.
	w, d, _ := two(t, "")
	w.busy(2, d)
	w.call(2, 1, wantWrite(d))
	w.op(1, 1, &meta.ReadDir{Dir: d, Limit: 5})
	rec := w.wantRecall(2, show64(d)+" query")
	w.hold = holdConfirms
	w.frame(2, &meta.Ack{Recall: rec.ID})
	w.nothing(1)
	w.release()
	wantGrants(t, take[*meta.Reply](w, 1), "")
}

// S4: a directory that two sessions change is not granted for a while.
func TestS4Contention(t *testing.T) {
	for _, brk := range []string{"", "S4-grant-contended"} {
		w, _, _ := two(t, brk)
		w.call(1, 1, mk("a"))
		w.op(2, 1, mk("b"))
		rec := w.wantRecall(1, "1 names b")
		w.frame(1, &meta.Ack{Recall: rec.ID})
		take[*meta.Reply](w, 2)
		r := w.call(2, 2, &meta.Lookup{Parent: 1, Name: "none"})
		if granted := len(r.Grants) > 0; granted != (brk != "") {
			t.Fatalf("break %q: grants %s", brk, grants(r))
		}
		if brk != "" {
			continue
		}
		w.call(1, 5, &meta.GetAttr{Ino: 1})
		wantGrants(t, w.call(1, 2, wantWrite(1)), "")
		w.later(w.s.contentionWindow() + 1)
		wantGrants(t, w.call(2, 3, &meta.Lookup{Parent: 1, Name: "none"}), "1r")
	}
}

// S4: no write lease is granted on a file that sessions keep taking from each other.
func TestS4SharedFile(t *testing.T) {
	for _, brk := range []string{"", "S4-grant-contended"} {
		w, _, f := two(t, brk)
		id := meta.OpID(1)
		take1 := func(a, b StreamID) {
			id++
			w.op(a, id, wantWrite(f))
			rec := w.wantRecall(b, show64(f)+" release")
			w.frame(b, &meta.Ack{Recall: rec.ID})
			wantGrants(t, take[*meta.Reply](w, a), show64(f)+"w")
		}
		wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
		take1(2, 1)
		if brk != "" {
			take1(1, 2)
			continue
		}
		// Neither has time slices, so the second recall makes it contended.
		w.op(1, 90, wantWrite(f))
		w.frame(2, &meta.Ack{Recall: w.wantRecall(2, show64(f)+" release").ID})
		wantGrants(t, take[*meta.Reply](w, 1), "")
		wantGrants(t, w.call(2, 91, wantWrite(f)), "")
		// Only a reader of the content gets a lease, which a synchronous write recalls.
		wantGrants(t, w.call(1, 92, &meta.GetAttr{Ino: f}), "")
		wantGrants(t, w.call(1, 93, &meta.ReadMap{Ino: f, Len: 1}), show64(f)+"r")
		w.op(2, 94, &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: 1})
		w.frame(1, &meta.Ack{Recall: w.wantRecall(1, show64(f)+" release").ID})
		wantGrants(t, take[*meta.Reply](w, 2), "")
	}
}

// S7: no write lease is granted beside another session's lease.
func TestS7NoWriteBesideOthers(t *testing.T) {
	for _, brk := range []string{"", "S7-grant-despite-holder"} {
		w, d, _ := two(t, brk)
		w.busy(2, d)
		w.call(2, 1, &meta.ReadDir{Dir: d, Limit: 4})
		r := w.call(1, 1, wantWrite(d))
		if brk == "" {
			wantGrants(t, r, show64(d)+"r")
		} else if w.s.CheckInvariants() == nil {
			t.Fatal("broken on purpose, and the invariants hold")
		}
	}
}

// S7: a session that is the only user of a directory for long enough gets its write lease.
func TestS7Promotion(t *testing.T) {
	w, d, _ := two(t, "")
	w.call(2, 1, &meta.ReadDir{Dir: d, Limit: 4})
	for i := range meta.OpID(soleWriterRun) {
		w.later(w.s.promotionQuiet() / soleWriterRun)
		w.op(1, 10+i, mkdirIn(d, string(rune('a'+i))))
		rec := take[*meta.Recall](w, 2)
		w.frame(2, &meta.Ack{Recall: rec.ID})
		take[*meta.Reply](w, 1)
	}
	w.later(w.s.promotionQuiet())
	wantGrants(t, w.call(1, 30, wantWrite(d)), show64(d)+"r")
	rec := w.wantRecall(2, show64(d)+" drain")
	w.frame(2, &meta.Ack{Recall: rec.ID})
	wantGrants(t, w.call(2, 31, &meta.Lookup{Parent: d, Name: "none"}), "")
	w.later(w.s.promotionQuiet())
	wantGrants(t, w.call(1, 32, wantWrite(d)), show64(d)+"r")
	w.nothing(2) // asked once
	w.frame(2, &meta.Release{Leases: []meta.Grant{{Ino: d}}})
	wantGrants(t, w.call(1, 33, wantWrite(d)), show64(d)+"w")
}

// An idle directory is handed over whole: a reader may cache its entries, and a writer
// gets it after one recall.
func TestIdleDirectory(t *testing.T) {
	w, d, _ := two(t, "")
	first := groupOf(w, 2)
	w.call(2, 1, wantWrite(d))
	w.frame(2, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(d, "x", first)), record(logMake(d, "y", first+1))}})
	take[*meta.LogAck](w, 2)
	w.later(w.s.contentionWindow() + 1)
	w.renew(1, 2)
	w.op(1, 1, &meta.ReadDir{Dir: d, Limit: 9, Plus: true})
	rec := w.wantRecall(2, show64(d)+" downgrade")
	w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 2})
	rec = w.wantRecall(2, show64(first)+" downgrade; "+show64(first+1)+" downgrade")
	w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 2})
	if r := take[*meta.Reply](w, 1); len(r.Grants) != 3 {
		t.Fatalf("grants %s", grants(r))
	}
	w.op(1, 2, wantWrite(d, first, first+1))
	rec = w.wantRecall(2, show64(d)+" release; "+show64(first)+" release; "+show64(first+1)+" release")
	w.frame(2, &meta.Ack{Recall: rec.ID, LogSeq: 2})
	wantGrants(t, take[*meta.Reply](w, 1), show64(d)+"w "+show64(first)+"w "+show64(first+1)+"w")
	// The first session returns to a busy directory.
	wantGrants(t, w.call(1, 3, &meta.Lookup{Parent: d, Name: "none"}), show64(d)+"w")
}
