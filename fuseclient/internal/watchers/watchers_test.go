//go:build linux

package watchers

import "testing"

func TestAnyInodeMayBeWatchedUntilAScanFindsNoNewWatch(t *testing.T) {
	const watched, other = 1, 9
	var m Mount
	for i, scan := range []struct {
		inodes  map[uint64]bool
		growing bool
	}{
		{map[uint64]bool{watched: true}, true},
		{map[uint64]bool{watched: true, 2: true}, true},
		{map[uint64]bool{watched: true, 2: true}, false},
		{map[uint64]bool{watched: true, 3: true}, true},
		{map[uint64]bool{watched: true}, false},
	} {
		m.update(Watches{Inodes: scan.inodes})
		if w := m.Watches(); !w.MayInclude(watched) || w.MayInclude(other) != scan.growing {
			t.Errorf("after scan %d: %+v, want growing %v", i, w, scan.growing)
		}
	}
}
