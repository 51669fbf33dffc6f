package server

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// The leader changes after every second entry. In the end, the drive reads through one shortcut, those
// of its deleted ancestors are gone, and a new leader finds nothing to do.
func TestFlatteningSurvivesElections(t *testing.T) {
	g, last := newMemGroup(t), memDrive
	g.file("kept")
	for ; last < 50; last++ {
		g.commit(&state.InitFork{Drive: last + 1, Name: fmt.Sprint(last + 1), From: meta.Version{Drive: last}})
		g.commit(&state.DropDrive{Drive: last, Force: true})
		for must(g.apply(state.Item{Internal: &state.Reclaim{Budget: 100}})).(*meta.BytesResult).Data[0] == 0 {
		}
	}
	submitted := 0
	g.beforeSubmit = func(state.Internal) error {
		if submitted++; submitted%3 == 0 {
			return errs.E("", errs.NotLeader, "", nil)
		}
		return nil
	}
	for before := -1; before != submitted; {
		before = submitted
		if submitted > 1000 {
			t.Fatal("flattening does not end")
		}
		if err := (&flattener{group: g, background: g.background()}).pass(); err != nil && !errs.Is(err, errs.NotLeader) {
			t.Fatal(err)
		}
	}
	all := must(read(g.view, layers.All))
	for i, l := range all {
		if want := i == len(all)-1; (l.Shortcut.To == all[1].ID) != want || !want && l.Shortcut.Number != 0 {
			t.Errorf("generation %d has the shortcut %+v", i, l.Shortcut)
		}
	}
	must(read(g.view, func(v kv.View) (meta.Result, error) {
		return state.Read(v, last, &meta.Lookup{Parent: meta.RootIno, Name: "kept"})
	}))
}
