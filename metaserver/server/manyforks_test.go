package server

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// countedView counts the keys that are read.
type countedView struct {
	kv.View
	reads *int
}

func (c countedView) Get(key []byte) ([]byte, bool, error) {
	*c.reads++
	return c.View.Get(key)
}

func (c countedView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	*c.reads++
	return c.View.Scan(lo, hi, func(key, val []byte) bool {
		*c.reads++
		return fn(key, val)
	})
}

type countedTx struct {
	kv.Tx
	reads *int
}

func (c countedTx) Get(key []byte) ([]byte, bool, error) { return countedView{c.Tx, c.reads}.Get(key) }

func (c countedTx) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	return countedView{c.Tx, c.reads}.Scan(lo, hi, fn)
}

// readsBesideForks returns how many keys each step in the life of a fork reads.
func readsBesideForks(t *testing.T, forks meta.DriveID) map[string]int {
	g, last := newMemGroup(t), memDrive+forks
	g.file("kept")
	fork := func(id meta.DriveID) {
		g.commit(&state.InitFork{Drive: id, Name: fmt.Sprint("run-", id), From: meta.Version{Drive: memDrive}})
	}
	drop := func(id meta.DriveID) {
		g.commit(&state.DropDrive{Drive: id})
		for must(g.apply(state.Item{Internal: &state.Reclaim{Budget: 100}})).(*meta.BytesResult).Data[0] == 0 {
		}
	}
	for id := memDrive + 1; id <= last; id++ {
		fork(id)
	}
	flattener := &flattener{group: g, background: g.background()}
	finder := &orphanFinder{group: g, machine: g.machine, oldest: map[meta.LayerID]uint64{}}
	reads := map[string]int{}
	count := func(step string, do func() error) {
		before := g.reads
		if err := do(); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
		reads[step] = g.reads - before
	}
	view := func(fn func(kv.View) error) func() error {
		return func() error { return g.viewAt(func(v kv.View, _ uint64) error { return fn(v) }) }
	}
	for _, id := range []meta.DriveID{last + 1, last + 3} { // the first round also does what is needed once
		count("fork", func() error { fork(id); return nil })
		count("flatten", flattener.pass)
		count("usage", view(func(v kv.View) error { _, err := usage.Of(v, must(state.LoadDrive(v, id)).Layer); return err }))
		count("report", view(func(v kv.View) error {
			return fillGroup(new(meta.GroupReply), v, &meta.GroupCall{Brief: true, Only: &[]meta.DriveID{id}})
		}))
		g.file("gone")
		g.do(&meta.Unlink{Parent: meta.RootIno, Name: "gone"})
		count("orphans", func() error {
			found, err := finder.unresolved()
			if len(found) == 0 {
				t.Error("the orphan was not found")
			}
			return err
		})
		count("delete", func() error { drop(id); return nil })
		g.commit(&state.InitDrive{Drive: id + 1, Name: "plain"})
		count("delete a plain drive", func() error { drop(id + 1); return nil })
	}
	return reads
}

func TestOtherForksCostNoReads(t *testing.T) {
	if few, many := readsBesideForks(t, 200), readsBesideForks(t, 2000); !maps.Equal(few, many) {
		t.Errorf("keys read beside 200 forks: %v\nbeside 2,000: %v", few, many)
	}
}

func TestPageOfReportReadsOnlyItsDrives(t *testing.T) {
	g := newMemGroup(t)
	for id := memDrive + 1; id <= pageDrives+2; id++ {
		g.commit(&state.InitDrive{Drive: id, Name: "d"})
	}
	for after, want := range map[meta.DriveID]int{0: pageDrives, 2: pageDrives, pageDrives: 2} {
		reads := 0
		drives, more, err := selectDrives(countedView{g.store.View(), &reads}, &meta.GroupCall{Paged: true, AfterDrive: after})
		if err != nil || len(drives) != want || drives[0].ID != after+1 || more != (after == 0) || reads > want+2 {
			t.Errorf("after %d: %d drives in %d reads, more: %v, %v", after, len(drives), reads, more, err)
		}
	}
}

func TestSpaceOfAForkInALargeFamily(t *testing.T) {
	w, se := newFamilyWorld(t)
	se.publish(se.file("shared"), chunk.BlockID{1}, 1, 2, 3)
	fork := w.open(w.fork("demo", "try"))
	file := fork.file("own")
	unit := uint64(fork.publish(file, chunk.BlockID{2}, 1, 2, 3).Len)
	for i := range 70 {
		w.fork("demo", fmt.Sprint("run-", i))
	}
	want := func(use meta.SpaceUse) {
		t.Helper()
		if h, err := w.mc.History(w.ctx, "try", true); err != nil || *h.Space != use {
			t.Errorf("got %+v, %v; want %+v", h.Space, err, use)
		}
	}
	want(meta.SpaceUse{Frees: unit})
	_, err := w.mc.Merge(w.ctx, "try", meta.MergeTheirs, false)
	w.must(err)
	want(meta.SpaceUse{}) // the parent has the block too
}

func TestDriveChanges(t *testing.T) {
	w, _ := newFamilyWorld(t)
	var r meta.DriveChangesReply
	var counter driveCounter
	ask := func(known bool, names, deleted []string) {
		t.Helper()
		after := r.Position
		r = meta.DriveChangesReply{}
		w.call(0, meta.CallDriveChanges, &after, &r)
		counts, err := counter.count(w.srv.replicas.root)
		if all := must(read(w.srv.replicas.root.view, state.Drives)); err != nil || counts[1] != uint64(len(all)) {
			t.Errorf("counted %v of %d drives: %v", counts, len(all), err)
		}
		hasName := func(d meta.DriveInfo, name string) bool { return d.Name == name }
		if r.Known != known || !slices.EqualFunc(r.Drives, names, hasName) || !slices.Equal(r.Deleted, deleted) {
			t.Errorf("got %+v, want %v, %v and %v", r, known, names, deleted)
		}
	}
	w.drive("old")
	ask(false, nil, nil)
	ask(true, nil, nil)
	w.drive("new")
	w.fork("new", "try")
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: "old"}, &meta.Empty{})
	ask(true, []string{"new", "try"}, []string{"old"})
	r.Position.Term--
	ask(false, nil, nil)
	_, err := w.srv.replicas.root.submit(w.ctx, &state.ListMoved{From: 1, To: 1})
	w.must(err)
	ask(false, nil, nil)
	ask(true, nil, nil)
}
