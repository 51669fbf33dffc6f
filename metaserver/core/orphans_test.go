package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// withOrphans returns a leader that has just found three steps' worth of orphans.
func withOrphans(t *testing.T, lastName string) *script {
	sc := newScript(t)
	sc.lead(BecameLeader{})
	var found OrphansFound
	for i := range meta.Ino(3 * orphansPerStep) {
		found.Orphans = append(found.Orphans, Orphan{Drive: 1, Ino: 10 + i, Dir: 1, Name: lastName})
	}
	sc.step(found)
	return sc
}

// wantOrphanWork compares the numbers of orphans that the last step has proposed.
func (sc *script) wantOrphanWork(wantUnpinned, wantResolved int) {
	sc.t.Helper()
	unpinned, resolved := 0, 0
	for _, e := range sc.last {
		p, ok := e.(Propose)
		if !ok {
			continue
		}
		for _, it := range p.Entry.Items {
			switch op := it.Internal.(type) {
			case *state.UnpinOrphans:
				unpinned += len(op.Inos)
			case *state.ResolveOrphans:
				resolved += len(op.Orphans)
			}
		}
	}
	if unpinned != wantUnpinned || resolved != wantResolved {
		sc.t.Fatalf("unpinned %d and resolved %d, want %d and %d", unpinned, resolved, wantUnpinned, wantResolved)
	}
}

func TestOrphansAreDeletedInSteps(t *testing.T) {
	sc := withOrphans(t, "x")
	sc.s.orphans.queueUnpin(10, make([]meta.Ino, orphansPerStep+1))
	for _, want := range [][2]int{{0, orphansPerStep}, {orphansPerStep, 0}, {1, orphansPerStep - 1}, {0, orphansPerStep}, {0, 1}} {
		sc.wantOrphanWork(want[0], want[1])
		proposed := sc.last
		sc.step(Tick{})
		sc.want()
		sc.last = proposed
		sc.apply()
	}
	sc.wantOrphanWork(0, 0)
}

func TestOrphansWaitForReads(t *testing.T) {
	sc := &script{t: t, s: New(Config{})}
	sc.lead(BecameLeader{})
	sc.open(1, 10)
	sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: &meta.GetAttr{Ino: 1}}})
	sc.step(OrphansFound{[]Orphan{{Drive: 1, Ino: 7, Dir: 1, Name: "x"}}})
	sc.wantOrphanWork(0, 0)
	sc.until(sc.now + sc.s.tickInterval()) // but not for ever
	sc.wantOrphanWork(0, 1)
}

func TestOverdueOrphansAreDeletedAtOnce(t *testing.T) {
	sc := withOrphans(t, "x")
	sc.until(sc.now + 2*sc.s.tickInterval())
	sc.wantOrphanWork(0, 2*orphansPerStep)
}

// Other commits would wait behind all orphans that are proposed.
func TestManyOverdueOrphansDoNotFloodTheLog(t *testing.T) {
	sc := newScript(t)
	sc.lead(BecameLeader{})
	var found OrphansFound
	for i := range meta.Ino(MaxFoundOrphans) {
		found.Orphans = append(found.Orphans, Orphan{Drive: 1, Ino: 10 + i, Dir: 1, Name: "x"})
	}
	sc.s.orphans.expedite()
	sc.step(found)
	for left := MaxFoundOrphans; left > 0; left -= orphansPerOverdueStep {
		sc.wantOrphanWork(0, orphansPerOverdueStep)
		proposed := slices.Clone(sc.last)
		if scans := slices.Contains(proposed, Effect(FindOrphans{})); scans != (left == orphansPerOverdueStep) {
			t.Fatalf("with %d orphans left, the scan for further ones is %v", left, scans)
		}
		sc.step(Tick{})
		sc.wantOrphanWork(0, 0)
		sc.last = proposed
		sc.apply()
	}
}

func TestUnnamedFilesAreResolvedAtOnce(t *testing.T) {
	withOrphans(t, "").wantOrphanWork(0, 3*orphansPerStep)
}

// A scan reads the store, which can be ahead of the outcomes that the core has seen.
func TestOrphanFoundBeforeItsCreationIsAnswered(t *testing.T) {
	sc := newScript(t)
	sc.lead(BecameLeader{})
	sc.open(1, 10)
	creation := slices.Clone(sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: &meta.Make{Parent: 1, Mode: meta.ModeRegular | meta.MakeUnnamed}}}))
	sc.step(OrphansFound{[]Orphan{{Drive: 1, Ino: 7, Dir: 1}}})
	sc.wantOrphanWork(0, 0)
	sc.last = creation
	sc.apply(done(&meta.EntryResult{Attr: meta.Attr{Ino: 7}}))
	sc.wantOrphanWork(0, 1)
	sc.apply()
	if pins := sc.s.orphans.pins[inodeKey{1, 7}]; !slices.Equal(pins, []meta.SessionID{10}) {
		t.Errorf("pinned by %v", pins)
	}
}

func TestLinkOutdatesAScan(t *testing.T) {
	for _, scanEndsFirst := range []bool{true, false} {
		sc := newScript(t)
		sc.lead(BecameLeader{})
		sc.open(1, 10)
		sc.s.orphans.scanInFlight = true
		found := OrphansFound{[]Orphan{{Drive: 1, Ino: 7, Dir: 1}}}
		link := slices.Clone(sc.step(StreamFrame{1, &meta.OpFrame{ID: 1, Op: &meta.Link{Ino: 7, Parent: 1, Name: "x"}}}))
		if scanEndsFirst {
			sc.step(found)
			sc.wantOrphanWork(0, 0)
		}
		sc.last = link
		sc.apply(done(&meta.EntryResult{Attr: meta.Attr{Ino: 7}}))
		if !scanEndsFirst {
			sc.step(found)
		}
		sc.wantOrphanWork(0, 0)
	}
}
