package server

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/internal/compactor"
	"agentdrive/metaserver/meta"
)

// Two tenants' files share a pack, which goes through every form and a restore.
func TestPackedFiles(t *testing.T) {
	need.Time(t)
	w := newSharedBlock(t)
	w.confine()
	w.call(1, meta.CallSetPacking, &meta.PackingCall{Group: 1, Drive: w.demo.ID, After: time.Nanosecond}, &meta.Empty{})
	w.se.do(&meta.SetAttr{Ino: w.b, Set: meta.SetSize})
	alpha, want := w.openAlpha(), map[meta.Ino][]byte{}
	for i := range 40 {
		dir := []meta.Ino{meta.RootIno, alpha.welcome.Root.Ino}[i%2]
		ino := w.se.do(&meta.Make{Parent: dir, Name: fmt.Sprint("tiny", i), Mode: meta.ModeRegular}).(*meta.EntryResult).Attr.Ino
		want[ino] = w.data[i*100:][:100]
		w.se.do(&meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 100, Kind: meta.ExtentInline, Inline: want[ino]}}})
	}
	h, err := w.srv.replicas.host(1)
	w.must(err)
	c, err := compactor.New(compactor.Config{
		ID: 1, Group: compactionGroup{maintenanceGroup{h}, h.newWorker()}, Writes: &h.writes, Stores: w.srv.chunks,
		Interval: 100 * time.Millisecond, Clock: clock.Real{}, Log: w.srv.cfg.Log,
	})
	w.must(err)
	ctx, stop := context.WithCancel(w.ctx)
	var running sync.WaitGroup
	running.Go(func() { c.Run(ctx) })
	for ino := range want {
		for len(mapOf(w.se, ino).Blocks) == 0 { // until w.ctx ends
			time.Sleep(10 * time.Millisecond)
		}
	}
	stop()
	running.Wait()
	w.wantInBackup("demo", want)

	for _, form := range []meta.Form{{Scheme: fourTwo}, {Bucket: testBucket}} {
		w.pass(w.maintainer)
		w.set(form.Scheme, form.Bucket)
		w.settle()
		page := alpha.do(&meta.ListDir{Dir: alpha.welcome.Root.Ino, Limit: 10, Maps: true}).(*meta.ListResult).Maps
		page = slices.DeleteFunc(page, func(m meta.MapResult) bool { return want[m.Attr.Ino] == nil })
		for _, m := range page[:8] {
			ref := m.Blocks[0]
			if !ref.Cold() || int(ref.Len) != 100*len(page) {
				t.Fatalf("want one cold slice for the %d files of the page: %+v", len(page), ref)
			}
			got, err := w.get(alpha.welcome.Grant, ref, m.Extents[0].BlockOff, 100)
			if err != nil || !bytes.Equal(got, want[m.Attr.Ino]) {
				t.Errorf("inode %d: wrong data or %v", m.Attr.Ino, err)
			}
			w.wantKind("the next file", errs.Invalid, alpha.welcome.Grant, ref, ref.Len, 1)
		}
		w.fsck(false)
		w.wantInBackup("demo", want)
	}

	w.fork("demo", "fork")
	w.wantInBackup("fork", want)
	r, _ := w.repository()
	result, restored := w.backup(r, false), newWorld(t)
	_, err = r.Restore(w.ctx, &result.Manifest, restored.admin(), false)
	w.must(err)
	restored.fsck(false)
	for _, d := range restored.group().Drives[:2] {
		if d.PackAfter == nil || *d.PackAfter != time.Nanosecond {
			t.Errorf("drive %s has lost its age for packing", d.Name)
		}
	}
}
