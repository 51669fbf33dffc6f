package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// sole returns a world whose only mount, on stream 1, has read d and f and holds the drive lease.
// Stream 9 takes no leases.
func sole(t *testing.T, brk string) (w *world, d, f meta.Ino) {
	w = newWorld(t, brk)
	w.open(9, func(o *meta.Open) { o.Leases = false })
	d = made(t, w.call(9, 1, mkdirIn(1, "d")))
	f = made(t, w.call(9, 2, mk("f")))
	w.later(3e9)
	w.open(1)
	w.frame(1, &meta.Upgraded{})
	w.call(1, 1, &meta.GetAttr{Ino: d})
	w.call(1, 2, &meta.GetAttr{Ino: f})
	if !grantsDrive(w.call(1, 3, wantWrite(1))) {
		t.Fatal("the only mount got no drive lease")
	}
	return w, d, f
}

func grantsDrive(r *meta.Reply) bool {
	return slices.Contains(r.Grants, meta.Grant{Ino: meta.WholeDrive, Kind: meta.LeaseWrite})
}

// returnDrive answers the recall of the drive lease.
func (w *world) returnDrive(st StreamID, upgraded ...meta.Ino) {
	w.t.Helper()
	recall := w.wantRecall(st, show64(meta.WholeDrive)+" release")
	w.frame(st, &meta.Upgraded{Inos: upgraded})
	w.frame(st, &meta.Ack{Recall: recall.ID})
}

func TestDriveLeaseAdmitsRecordsOnReadLeases(t *testing.T) {
	w, _, f := sole(t, "")
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{{Now: 1, Op: &meta.SetAttr{Ino: f, Set: meta.SetMode, Mode: 0o600}}}})
	if ack := take[*meta.LogAck](w, 1); ack.Refused || w.s.Lease(w.ids[1], f) != meta.LeaseWrite {
		t.Errorf("%+v, lease %d", ack, w.s.Lease(w.ids[1], f))
	}
}

func TestReadBesideTheDriveLease(t *testing.T) {
	w, d, f := sole(t, "")
	w.op(9, 3, &meta.GetAttr{Ino: d})
	w.returnDrive(1, f)
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, show64(d)+" query").ID})
	take[*meta.Reply](w, 9)

	w.call(9, 4, &meta.GetAttr{Ino: d}) // it was not upgraded
	w.nothing(1)
	if got := w.s.Lease(w.ids[1], f); got != meta.LeaseWrite {
		t.Errorf("the upgraded file has lease %d", got)
	}
	if !grantsDrive(w.call(1, 4, wantWrite(d))) {
		t.Error("the drive lease is not granted again")
	}
}

func TestSecondMountEndsTheDriveLease(t *testing.T) {
	for _, brk := range []string{"", "S12-beside-others"} {
		w, d, _ := sole(t, brk)
		w.open(2)
		w.returnDrive(1)
		if got := grantsDrive(w.call(1, 4, wantWrite(d))); got != (brk != "") {
			t.Errorf("break %q: granted beside a second mount: %v", brk, got)
		}
	}
}

func TestNoDriveLeaseDuringAMutation(t *testing.T) {
	for _, brk := range []string{"", "S12-unsettled"} {
		w, d, _ := sole(t, brk)
		w.op(9, 3, mkdirIn(d, "new"))
		w.returnDrive(1)
		take[*meta.Recall](w, 1) // of the name, which stays unanswered
		if got := grantsDrive(w.call(1, 4, wantWrite(1))); got != (brk != "") {
			t.Errorf("break %q: granted during another session's mutation: %v", brk, got)
		}
	}
}

func TestUpgradesAreReclaimed(t *testing.T) {
	w, d, f := sole(t, "")
	w.resume(1, 2, meta.Grant{Ino: d, Kind: meta.LeaseRead}, meta.Grant{Ino: f, Kind: meta.LeaseWrite})
	id := w.ids[2]
	if w.s.Lease(id, d) != meta.LeaseRead || w.s.Lease(id, f) != meta.LeaseWrite || w.s.Lease(id, meta.WholeDrive) != meta.LeaseNone {
		t.Errorf("leases %d, %d and %d", w.s.Lease(id, d), w.s.Lease(id, f), w.s.Lease(id, meta.WholeDrive))
	}
}

// The next leader cannot know which leases the holder has upgraded.
func TestEndedTermReportsPossibleUpgrades(t *testing.T) {
	w, d, f := sole(t, "")
	w.step(LostLeadership{})
	held, _ := w.s.TakeEndedTerm().LeasesOf(w.ids[1])
	want := []meta.Ino{1, d, f}
	slices.Sort(want)
	if len(held.Reads) > 0 || !slices.Equal(held.Writes, want) {
		t.Errorf("%+v, want write leases on %v", held, want)
	}
}

func TestListTreeRecallsOnlyOnRequest(t *testing.T) {
	w, d, f := two(t, "")
	w.call(2, 1, wantWrite(f))
	list := meta.ListTree{Dirs: []meta.TreeDir{{Ino: 1, Descend: true}}, Budget: 100}
	reply := w.call(1, 1, &list)
	if pages := reply.Outcome.Result.(*meta.TreeResult).Pages; len(pages) != 2 || pages[1].Dir != d || !pages[1].Granted {
		t.Errorf("pages %+v", pages)
	}
	w.nothing(2)
	if w.s.Lease(w.ids[1], f) != meta.LeaseNone {
		t.Error("a file that another session writes was granted")
	}

	takeOver := list
	takeOver.Write, takeOver.Recall = true, true
	w.op(1, 2, &takeOver)
	w.frame(2, &meta.Ack{Recall: w.wantRecall(2, show64(f)+" release").ID})
	take[*meta.Reply](w, 1)
	if w.s.Lease(w.ids[1], f) != meta.LeaseWrite {
		t.Error("the file was not taken over")
	}
}

func TestGroupLimitTakesFromTheQuietestSession(t *testing.T) {
	w, d, f := two(t, "")
	w.s.cfg.MaxGroupLeases = 2
	w.call(2, 1, wantWrite(f))
	w.later(1e9)
	w.call(1, 1, &meta.GetAttr{Ino: 1})
	w.call(1, 2, &meta.GetAttr{Ino: d})
	for range 3 * quietTTLs {
		w.nothing(2)
		w.renew(1, 2, 9)
		w.later(w.s.cfg.TTL / 3)
	}
	w.renew(1, 2, 9)
	w.frame(2, &meta.Ack{Recall: w.wantRecall(2, show64(f)+" release").ID})
	w.nothing(1)
	w.nothing(2)
}
