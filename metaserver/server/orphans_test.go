package server

import (
	"slices"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestOrphansAreFoundUntilResolved(t *testing.T) {
	g := newMemGroup(t)
	finder := &orphanFinder{group: g, machine: g.machine, oldest: map[meta.LayerID]uint64{}}
	var want []meta.Ino
	check := func() {
		t.Helper()
		var got []meta.Ino
		for _, o := range must(finder.unresolved()) {
			got = append(got, o.Ino)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("found %v, want %v", got, want)
		}
	}
	for _, name := range []string{"a", "b", "c"} { // the first search reads all, the others continue
		want = append(want, g.file(name))
		g.do(&meta.Unlink{Parent: meta.RootIno, Name: name})
		check()
	}
	for len(want) > 0 {
		g.commit(&state.ResolveOrphans{Drive: memDrive, Orphans: []state.OrphanPins{{Ino: want[0]}}})
		want = want[1:]
		check()
	}
}

func TestManyOrphansAreFoundInParts(t *testing.T) {
	need.Time(t)
	g := newMemGroup(t)
	finder := &orphanFinder{group: g, machine: g.machine, oldest: map[meta.LayerID]uint64{}}
	for _, search := range []string{"first", "later"} {
		for range core.MaxFoundOrphans + 1 {
			g.file("f")
			g.do(&meta.Unlink{Parent: meta.RootIno, Name: "f"})
		}
		for _, want := range []int{core.MaxFoundOrphans, 1, 0} {
			resolve := &state.ResolveOrphans{Drive: memDrive}
			for _, o := range must(finder.unresolved()) {
				resolve.Orphans = append(resolve.Orphans, state.OrphanPins{Ino: o.Ino})
			}
			if len(resolve.Orphans) != want {
				t.Fatalf("a %s search found %d orphans, want %d", search, len(resolve.Orphans), want)
			}
			g.commit(resolve)
		}
	}
}
