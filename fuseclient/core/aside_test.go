package core

import (
	"bytes"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// wroteAside has dirty pages driven out of file 10 by a recall; the Write is under way.
func wroteAside(t *testing.T, data []byte) (h *hand, w *meta.OpFrame) {
	h = leasedData(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinned(10, true)
	h.hold(meta.LeaseRead, regular(10, 100, 1))
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	pages := one(h, take[Invalidate](h), "invalidations")
	h.answered(h.request(WriteFile{Ino: 10, Data: data, Writeback: true}))
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	w = h.op()
	writeOf(h, w)
	h.step(Invalidated{Token: pages.Token})
	h.out = nil
	return h, w
}

// TestReadsSeeWhatIsWrittenAside: the servers do not have it yet.
func TestReadsSeeWhatIsWrittenAside(t *testing.T) {
	data := bytes.Repeat([]byte("new "), 10)
	h, w := wroteAside(t, data)
	old := mapOf(regular(10, 100, 1), pattern(0, 100))
	want := append(bytes.Clone(data), pattern(0, 100)[len(data):]...)
	h.wants(h.readVia(10, old), want, nil)
	h.ok(w.ID, attrOf(10, 100, 2))
	// Others wrote after it: it is not laid over that.
	h.wants(h.readVia(10, mapOf(regular(10, 100, 3), pattern(0, 100))), pattern(0, 100), nil)
}

// TestChangesWaitForWhatIsWrittenAside: they came after it.
func TestChangesWaitForWhatIsWrittenAside(t *testing.T) {
	for name, op := range map[string]any{
		"truncate": &meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 5},
		"write":    WriteFile{Ino: 10, Off: 3, Data: []byte("x")},
		"append":   WriteFile{Ino: 10, Append: true, Data: []byte("x")},
	} {
		t.Run(name, func(t *testing.T) {
			h, w := wroteAside(t, []byte("new"))
			h.request(op)
			h.none("it would overtake")
			h.ok(w.ID, attrOf(10, 100, 2))
			if len(sentOps(h)) == 0 && len(take[Answer](h)) == 0 {
				t.Fatal("it does not go on")
			}
		})
	}
}

// TestSyncWaitsForWhatIsWrittenAside: msync has promised it.
func TestSyncWaitsForWhatIsWrittenAside(t *testing.T) {
	for name, op := range map[string]any{"fsync": Fsync{Ino: 10}, "close": Flush{Ino: 10}, "syncfs": SyncAll{}} {
		t.Run(name, func(t *testing.T) {
			h, w := wroteAside(t, []byte("new"))
			id := h.request(op)
			h.none("not written yet")
			h.ok(w.ID, attrOf(10, 100, 2))
			h.answered(id)
		})
	}
	t.Run("interrupted", func(t *testing.T) {
		h, w := wroteAside(t, []byte("new"))
		id := h.request(Fsync{Ino: 10})
		h.step(Cancel{ID: id})
		h.refused(id, errs.Interrupted)
		h.ok(w.ID, attrOf(10, 100, 2))
		h.none("nobody waits")
	})
}

// TestLossOfAClosedFileIsTold: the next fsync says so, once; a close does not.
func TestLossOfAClosedFileIsTold(t *testing.T) {
	lose := func(t *testing.T) *hand {
		h := leasedData(t)
		h.c.pins.pinned(10, true)
		h.hold(meta.LeaseWrite, regular(10, 0, 1))
		h.step(OpenFile{Ino: 10})
		h.write(10, 0, 10)
		h.answered(h.request(Flush{Ino: 10}))
		h.step(CloseFile{Ino: 10})
		h.evict()
		h.out = nil
		return h
	}
	t.Run("fsync", func(t *testing.T) {
		h := lose(t)
		h.step(OpenFile{Ino: 10})
		h.answered(h.request(Flush{Ino: 10}))
		h.refused(h.request(Fsync{Ino: 10}), errs.IO)
		h.answered(h.request(Fsync{Ino: 10}))
		h.step(CloseFile{Ino: 10})
		if s := h.c.Stats(); s.Files != 0 {
			t.Fatalf("%+v", s)
		}
	})
	t.Run("forgotten", func(t *testing.T) {
		h := lose(t)
		h.step(Forget{Ino: 10, N: 1})
		if s := h.c.Stats(); s.Files != 0 {
			t.Fatalf("%+v", s)
		}
	})
}

// TestLeaseThatComesWithALastUnlock: the kernel has forgotten the file, which has no
// name any more; nobody else would give the lease back.
func TestLeaseThatComesWithALastUnlock(t *testing.T) {
	h := leasedData(t)
	h.c.pins.pinned(10, true)
	h.hold(meta.LeaseRead, regular(10, 0, 1))
	h.c.leases.nodeOf(10).gone = true
	id := h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Owner: 1, End: 9}})
	unlock := h.op()
	h.step(Forget{Ino: 10, N: 1})
	h.frame(&meta.Reply{ID: unlock.ID, Outcome: done(&meta.EmptyResult{}), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseWrite}}})
	h.answered(id)
	h.after(1)
	if s := h.c.Stats(); s.WriteLeases+s.ReadLeases != 0 {
		t.Fatalf("%+v", s)
	}
}

// TestLossIsNotToldToNobody: a synchronous write that was interrupted must not take the
// report of an earlier loss with it.
func TestLossIsNotToldToNobody(t *testing.T) {
	h := leasedData(t)
	h.step(OpenFile{Ino: 10})
	id := h.request(WriteFile{Ino: 10, Data: []byte("x"), Sync: true})
	h.ok(h.op().ID, &meta.AcquireResult{Attrs: make([]meta.Attr, 1)}) // refused: the servers execute it
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	w := h.op()
	h.c.wb.recordLoss(h.c.wb.fileOf(10), errs.E("block.put", errs.NoSpace, "", nil))
	h.down()
	h.step(Cancel{ID: id})
	h.refused(id, errs.Interrupted)
	h.up()
	h.welcome(77)
	h.ok(w.ID, attrOf(10, 100, 2))
	h.out = nil
	h.refused(h.request(Fsync{Ino: 10}), errs.NoSpace)
}
