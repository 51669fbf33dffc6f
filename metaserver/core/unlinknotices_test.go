package core

import (
	"reflect"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// orphaned tells the leader of the orphans in the state, as its adapter does.
func (w *world) orphaned() {
	w.t.Helper()
	drives, err := state.GroupDrives(w.db.View())
	if err != nil {
		w.t.Fatal(err)
	}
	var found []Orphan
	for _, d := range drives {
		list, err := d.Space().Orphans(w.db.View(), 0, 100)
		if err != nil {
			w.t.Fatal(err)
		}
		for _, o := range list {
			found = append(found, Orphan{Drive: d.ID, Ino: o.Ino, Resolved: o.Resolved, Pins: o.Pins, Dir: o.Dir, Name: o.Name, Above: o.Above})
		}
	}
	w.later(w.s.cleanupDelay())
	w.step(OrphansFound{found})
	w.run()
}

// A session that still pins an inode a moment after its unlink is sent its last name, and
// again after a Resume. One that unpinned it in time is not.
func TestNameless(t *testing.T) {
	w, d, _ := two(t, "")
	f := made(t, w.call(9, 3, fileIn(d, "x")))
	for st := StreamID(1); st <= 2; st++ {
		w.call(st, 1, &meta.Lookup{Parent: d, Name: "x"})
		w.frame(st, &meta.Release{Leases: []meta.Grant{{Ino: d}, {Ino: f}}})
	}
	w.frame(9, &meta.Close{})
	w.call(1, 2, &meta.Unlink{Parent: d, Name: "x"})
	w.orphaned()
	w.nothing(2)
	w.frame(1, &meta.Unpin{Pins: []meta.Pin{{Ino: f, Count: 1}}})
	w.later(w.s.tickInterval())
	want := []meta.LastName{{Ino: f, Dir: d, Name: "x"}}
	if got := take[*meta.Nameless](w, 2).Inos; !reflect.DeepEqual(got, want) {
		t.Errorf("told %+v, want %+v", got, want)
	}
	w.nothing(1)
	w.later(10 * w.s.tickInterval())
	w.nothing(2)

	se := w.s.sessions.byID[w.ids[2]]
	w.step(StreamClosed{2})
	w.step(StreamOpened{Stream: 3})
	w.frame(3, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	w.frame(3, &meta.Reclaim{Pins: []meta.Pin{{Ino: f, Count: 1}}, Last: true})
	w.later(w.s.tickInterval())
	if got := take[*meta.Nameless](w, 3).Inos; !reflect.DeepEqual(got, want) {
		t.Errorf("told after the resumption %+v, want %+v", got, want)
	}
	w.frame(3, &meta.Unpin{Pins: []meta.Pin{{Ino: f, Count: 1}}})
	if o := w.s.orphans; len(o.pins)+len(o.lastNames)+len(o.notices) != 0 {
		t.Errorf("something is kept of an inode that is gone: %+v", o)
	}
}

// A session is not sent names outside its subtree.
func TestNamelessOutside(t *testing.T) {
	root := &session{}
	bound := &session{}
	bound.Root = 7
	for _, c := range []struct {
		last        lastName
		root, bound bool
	}{
		{lastName{}, false, false},
		{lastName{dir: 9, name: "f", subtrees: []meta.Ino{9, 8}}, true, false},
		{lastName{dir: 9, name: "f", subtrees: []meta.Ino{9, 7}}, true, true},
	} {
		if a, b := c.last.visibleTo(root), c.last.visibleTo(bound); a != c.root || b != c.bound {
			t.Errorf("%+v: told %v, %v", c.last, a, b)
		}
	}
}
