package core

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// blanketed returns a world with some files, whose only mount, on stream 1, holds the blanket
// lease and has not looked at the files yet. Stream 9 takes no leases.
func blanketed(t *testing.T, change ...func(*meta.Open)) (w *world, files []meta.Ino) {
	w = newWorld(t, "")
	w.step(VersionCommitted{Version: meta.GateBlanketLease})
	w.s.cfg.BlanketAfter = 1
	w.open(9, func(o *meta.Open) { o.Leases = false })
	for i := range 20 {
		files = append(files, made(t, w.call(9, meta.OpID(1+i), mk(fmt.Sprint(i)))))
	}
	w.later(3e9)
	w.open(1, change...)
	w.call(1, 1, &meta.GetAttr{Ino: meta.RootIno})
	take[*meta.Blanket](w, 1)
	return w, files
}

func readOnly(o *meta.Open) { o.Capability.Mode = meta.ReadOnly }

func (w *world) wantBlanketRecall(st StreamID) *meta.Recall {
	w.t.Helper()
	return w.wantRecall(st, show64(meta.EveryInode)+" release")
}

func TestBlanketLeaseRecordsNoReads(t *testing.T) {
	w, files := blanketed(t)
	before := w.s.Stats().Holders
	for i, f := range files {
		reply := w.call(1, meta.OpID(2+i), &meta.Lookup{Parent: meta.RootIno, Name: fmt.Sprint(i)})
		if !slices.Contains(reply.Grants, meta.Grant{Ino: f, Kind: meta.LeaseRead}) {
			t.Fatalf("grants %s", grants(reply))
		}
	}
	if after, pins := w.s.Stats().Holders, w.s.Pins(w.ids[1]); after != before || len(pins) > 0 {
		t.Errorf("%d leases after %d, and the pins %v", after, before, pins)
	}

	w.step(LostLeadership{})
	w.lead()
	w.resume(1, 2, blanketLease)
	take[*meta.Blanket](w, 2)
	if stats := w.s.Stats(); stats.Holders != 1 || stats.Blankets != 1 {
		t.Errorf("after an election: %+v", stats)
	}
}

func TestRemovalBesideTheBlanketLease(t *testing.T) {
	w, files := blanketed(t)
	f := files[0]
	w.op(9, 30, &meta.Unlink{Parent: meta.RootIno, Name: "0"})
	recall := take[*meta.Recall](w, 1)
	if !slices.ContainsFunc(recall.Items, func(it meta.RecallItem) bool { return it.Ino == f }) {
		t.Fatalf("recall of %s", showRecall(recall))
	}
	w.nothing(9)
	w.frame(1, &meta.Ack{Recall: recall.ID})
	take[*meta.Reply](w, 9)
	w.step(OrphansFound{Orphans: []Orphan{{Drive: 1, Ino: f}}})
	w.later(3e9)
	if got := take[*meta.Blanket](w, 1).Orphans; !slices.Equal(got, []meta.Ino{f}) {
		t.Fatalf("pinned orphans %v", got)
	}
	key := inodeKey{1, f}
	if !slices.Contains(w.s.orphans.pins[key], w.ids[1]) {
		t.Fatal("the orphan is not kept for the holder")
	}
	w.frame(1, &meta.Unpin{Pins: []meta.Pin{{Ino: f, Count: 1}}})
	if slices.Contains(w.s.orphans.pins[key], w.ids[1]) {
		t.Error("the orphan is still kept for the holder")
	}
}

func TestOnlyAWriterEndsTheBlanketLease(t *testing.T) {
	w, files := blanketed(t)
	w.open(2, readOnly)
	w.call(2, 1, &meta.GetAttr{Ino: files[0]})
	w.nothing(1)

	w.open(3)
	w.wantBlanketRecall(1)
	w.op(3, 1, wantWrite(files[1], files[2]))
	w.nothing(3)
	w.resume(1, 4, meta.Grant{Ino: files[1], Kind: meta.LeaseRead})
	w.frame(4, &meta.Ack{Recall: w.wantRecall(4, show64(files[1])+" release").ID})
	if reply := take[*meta.Reply](w, 3); len(reply.Grants) != 2 || w.s.Stats().Blankets != 0 {
		t.Errorf("the second mount gets %s beside %d blanket leases", grants(reply), w.s.Stats().Blankets)
	}
}

func TestBlanketLeaseReturnsAfterAPause(t *testing.T) {
	w, files := blanketed(t)
	w.open(2)
	w.wantBlanketRecall(1)
	w.step(StreamOpened{Stream: 3, BlanketLease: true})
	se := w.s.sessions.byID[w.ids[1]]
	w.frame(3, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	w.frame(3, &meta.Reclaim{Leases: []meta.Grant{{Ino: files[0], Kind: meta.LeaseRead}}, Last: true})
	w.frame(2, &meta.Close{})
	for range blanketPauseTTLs * 3 {
		if se.hasBlanket() {
			t.Fatal("the blanket lease was granted again at once")
		}
		w.later(w.s.cfg.TTL / 3)
		w.frame(3, &meta.Renew{})
	}
	take[*meta.Blanket](w, 3)
}

// The holder cannot know that a mount has arrived, or it is modified and has returned the lease before.
func TestNewLeaderRefusesTheBlanketLeaseBesideAWriter(t *testing.T) {
	w, _ := blanketed(t)
	w.open(2)
	w.step(LostLeadership{})
	w.lead()
	w.resume(1, 3, blanketLease)
	w.wantBlanketRecall(3)
	if w.s.Stats().Blankets != 0 || !slices.Contains(w.s.AbsentSessions(false), w.ids[1]) {
		t.Error("the leader has accepted the claim")
	}
}

func TestNoBlanketLeaseForASubtree(t *testing.T) {
	w := newWorld(t, "")
	w.step(VersionCommitted{Version: meta.GateBlanketLease})
	w.s.cfg.BlanketAfter = 1
	w.open(1, func(o *meta.Open) { o.Capability.Path, o.CreatePath = "/sub", true })
	w.call(1, 1, &meta.GetAttr{Ino: w.s.sessions.byID[w.ids[1]].Root})
	if stats := w.s.Stats(); stats.Holders != 1 || stats.Blankets != 0 {
		t.Errorf("%+v", stats)
	}
}

// A lease on a number that does not exist yet would end the session whose log creates that inode.
func TestUpgradesUnderTheBlanketLeaseAreChecked(t *testing.T) {
	w, files := blanketed(t, func(o *meta.Open) { o.Capability.Facts.Labels = map[string]string{meta.LabelUntrusted: "true"} })
	se, unborn := w.s.sessions.byID[w.ids[1]], meta.Grant{Ino: 1 << 40, Kind: meta.LeaseRead}
	se.drive.leases.raise(se, unborn.Ino, unborn.Kind) // as after an Upgraded and a downgrade
	w.open(2)
	w.wantBlanketRecall(1)
	w.resume(1, 3, unborn, meta.Grant{Ino: files[0], Kind: meta.LeaseWrite})
	if se.hasLease(unborn.Ino) || se.leaseKind(files[0]) != meta.LeaseRead {
		t.Errorf("leases %d and %d", se.leaseKind(unborn.Ino), se.leaseKind(files[0]))
	}
}

func TestAckDoesNotReturnTheBlanketLease(t *testing.T) {
	w, _ := blanketed(t)
	w.open(2)
	w.frame(1, &meta.Ack{Recall: w.wantBlanketRecall(1).ID})
	take[*meta.Evicted](w, 1)
}

func TestLargeMergeRecallsInBatches(t *testing.T) {
	w, _ := blanketed(t)
	set := &state.Touched{}
	for i := range 2*barrierBatch + 1 {
		set.Inos = append(set.Inos, meta.Ino(100+i))
	}
	for _, want := range []int{barrierBatch, barrierBatch, 1, 0} {
		if got := len(w.s.sessions.drives[1].takeLeasesOn(set)); got != want {
			t.Errorf("%d recalls, want %d", got, want)
		}
	}
}

func TestNewLeaderFindsTheHolderAmongUnsortedPins(t *testing.T) {
	w, files := blanketed(t)
	w.step(LostLeadership{})
	w.lead()
	holder := w.ids[1]
	w.s.orphans.inherit([]Orphan{{Drive: 1, Ino: files[0], Resolved: true, Pins: []meta.SessionID{holder + 1, holder + 2, holder}}})
	w.resume(1, 2, blanketLease)
	take[*meta.Blanket](w, 2)
	if got := take[*meta.Blanket](w, 2).Orphans; !slices.Equal(got, files[:1]) {
		t.Errorf("pinned orphans %v", got)
	}
}
