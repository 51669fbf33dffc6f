package server

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestOrphansAreFoundUntilResolved(t *testing.T) {
	g := newMemGroup(t)
	finder := &orphanFinder{group: g, oldest: map[meta.LayerID]uint64{}}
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
