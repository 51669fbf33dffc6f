//go:build linux && (amd64 || arm64) && gc && !go1.27

package skipinit

import "testing"

func TestSkipsOnlyInTheExpectedLayout(t *testing.T) {
	for name, change := range map[string]func(*moduleData){
		"expected":          func(*moduleData) {},
		"fields moved up":   func(m *moduleData) { m.plugin[4] = 1 },
		"shared libraries":  func(m *moduleData) { m.libraries[0] = 1 },
		"no main":           func(m *moduleData) { m.hasMain = 0 },
		"no tasks":          func(m *moduleData) { m.tasks = nil },
		"guest elsewhere":   func(m *moduleData) { m.tasks = m.tasks[1:] },
		"another task type": func(m *moduleData) { m.tasks[1].functions = 0 },
	} {
		guest, imported, other, main := &task{0, 1, 20}, &task{0, 1, 10}, &task{0, 1, 30}, &task{0, 1, 40}
		m := moduleData{tasks: []*task{guest, imported, other, main}, hasMain: 1}
		change(&m)
		m.skipAfter(guest)
		if (other.state == done) != (name == "expected") || guest.state+imported.state+main.state != 0 {
			t.Errorf("%s: guest %v, its import %v, another package %v, main %v", name, guest, imported, other, main)
		}
	}
}

func TestMarkersShowTheOrderOfCode(t *testing.T) {
	if !areNeighbors(firstMarker, secondMarker) || areNeighbors(secondMarker, firstMarker) || areNeighbors(testing.Init, secondMarker) {
		t.Error("only the markers, in their order, must be neighbors")
	}
}
