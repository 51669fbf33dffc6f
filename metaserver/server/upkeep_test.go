package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (se *session) empty(ino meta.Ino) { se.do(&meta.SetAttr{Ino: ino, Set: meta.SetSize}) }

func newFamilyWorld(t *testing.T) (*cold, *session) {
	w := &cold{moving: &moving{world: newWorld(t)}}
	w.demo = w.drive("demo")
	return w, w.open(w.demo)
}

func TestSpaceOfSnapshotsAndForks(t *testing.T) {
	w, se := newFamilyWorld(t)
	var files [4]meta.Ino
	var unit uint64
	write := func(i int) {
		files[i] = se.file(fmt.Sprint("f", i))
		unit = uint64(se.publish(files[i], chunk.BlockID{byte(i + 1)}, 1, 2, 3).Len)
	}
	want := func(drive string, kept, frees uint64, snapshots map[string]uint64) {
		t.Helper()
		h, err := w.mc.History(w.ctx, drive, true)
		w.must(err)
		if *h.Space != (meta.SpaceUse{Kept: kept * unit, Frees: frees * unit}) ||
			!maps.EqualFunc(h.SnapshotFrees, snapshots, func(got, blocks uint64) bool { return got == blocks*unit }) {
			t.Errorf("%s, in blocks of %d bytes: %+v, snapshots %v", drive, unit, h.Space, h.SnapshotFrees)
		}
	}
	write(0) // in both snapshots
	write(1) // only in the first
	want("demo", 0, 2, nil)
	w.snapshot("first")
	se.empty(files[1])
	w.snapshot("second")
	se.empty(files[0])
	want("demo", 2, 2, map[string]uint64{"first": 1, "second": 0})
	w.must(w.mc.DeleteSnapshot(w.ctx, "demo", "first", false))
	w.must(w.mc.DeleteSnapshot(w.ctx, "demo", "second", false))
	w.passUntil("the space of the snapshots", func() bool {
		_, err := w.srv.replicas.get(1).submit(w.ctx, &state.Reclaim{Budget: 100})
		w.must(err)
		h, err := w.mc.History(w.ctx, "demo", true)
		return err == nil && h.Space.Kept == 0
	})

	write(2) // emptied on both sides
	write(3) // stays on both
	fork := w.open(w.fork("demo", "try"))
	se.empty(files[2])
	fork.empty(files[2])
	want("demo", 1, 0, nil)
	want("try", 0, 1, nil)
	w.must(w.srv.replicas.get(1).usage.pass(w.ctx))
	if drives := w.group().Drives; drives[0].Space.Kept != unit || drives[1].Space.Frees != unit {
		t.Errorf("the group reports %+v and %+v", drives[0].Space, drives[1].Space)
	}
	w.fork("demo", "sibling")
	want("try", 0, 1, nil)
	w.fork("try", "child") // which keeps the base of its parent
	want("try", 0, 0, nil)
}

func TestLostBlockThatOnlyAForkKeeps(t *testing.T) {
	need.Time(t)
	w, se := newFamilyWorld(t)
	file := se.file("f")
	lost := se.publish(file, chunk.BlockID{1}, 1, 2, 3)
	se.publish(se.file("kept"), chunk.BlockID{2}, 1, 2, 3)
	fork := w.open(w.fork("demo", "try"))
	for _, server := range lost.Acked {
		w.stores[server].Rot(lost.ID, 0)
	}
	se.empty(file)
	w.fsck(false, "damaged-file try /f")
	r, _ := w.repository()
	_, err := r.Backup(w.ctx, w.admin(), false)
	wantError(t, err, errs.Corrupt, "cannot read block")

	fork.empty(file)
	w.fsck(false, "damaged-base try /f")
	w.clock.Advance(time.Second)
	result := w.backup(r, false)
	if err := r.Verify(w.ctx, &result.Manifest); err != nil || result.LeftOut != 1 {
		t.Errorf("%d blocks were left out: %v", result.LeftOut, err)
	}
	_, err = r.Prune(w.ctx, backup.Retention{Last: 1}, false)
	w.must(err)
	fresh := newWorld(t)
	if skipped, err := r.Restore(w.ctx, &result.Manifest, fresh.admin(), false); err != nil || skipped != 0 || fresh.has(chunk.BlockID{2}) != "123" {
		t.Fatalf("%d skipped: %v", skipped, err)
	}
	fresh.fsck(false, "damaged-base try /f")
	_, err = fresh.mc.Merge(w.ctx, "try", meta.MergeTheirs, false)
	w.must(err)
	again, _ := fresh.repository()
	fresh.backup(again, false)
}

func TestUnfinishedOperationsAreListed(t *testing.T) {
	w, _ := newFamilyWorld(t)
	w.drive("going")
	_, err := w.srv.replicas.root.submit(w.ctx, &state.MarkDrive{Name: "going", Deleting: true})
	w.must(err)
	w.must(w.srv.replicas.root.view(func(v kv.View) error {
		list, err := operations(v)
		if !slices.Equal(list, []meta.Operation{{Kind: "deletion", Drive: "going"}}) {
			t.Errorf("got %v", list)
		}
		return err
	}))
}

func TestUsageMeterKeepsItsLastMeasurement(t *testing.T) {
	g := newMemGroup(t)
	m := &usageMeter{group: g, clock: g.clock}
	measure := func(ctx context.Context) (*meta.SpaceUse, error) {
		err, drives := m.pass(ctx), []meta.DriveUse{{ID: memDrive}}
		m.describe(drives)
		return drives[0].Space, err
	}
	g.do(&meta.Write{Ino: g.file("f"), Extents: []meta.Extent{{Len: 5, Kind: meta.ExtentInline, Inline: []byte("hello")}}})
	if use := must(measure(t.Context())); use != nil {
		t.Errorf("a plain drive: %+v", use)
	}
	g.commit(&state.CreateSnapshot{Drive: memDrive, Name: "s"})
	want := meta.SpaceUse{Frees: 5}
	if use := must(measure(t.Context())); use == nil || *use != want {
		t.Fatalf("with a snapshot: %+v", use)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := measure(ended); err != nil {
		t.Errorf("an unchanged state was read again: %v", err)
	}
	g.do(&meta.Unlink{Parent: meta.RootIno, Name: "f"})
	if use, err := measure(ended); !errors.Is(err, context.Canceled) || use == nil || *use != want {
		t.Errorf("an interrupted measurement: %+v, %v", use, err)
	}
}
