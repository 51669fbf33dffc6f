package core

import (
	"bytes"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// withDeferredWrite lets a recall write back dirty pages of file 10, which has
// only a read lease. The returned Write is in flight.
func withDeferredWrite(t *testing.T, data []byte) (h *harness, w *meta.OpFrame) {
	h = withCredit(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseRead, regular(10, 100, 1))
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	pages := one(h, take[Invalidate](h), "invalidations")
	h.wantResult(h.request(WriteFile{Ino: 10, Data: data, Writeback: true}))
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	w = h.op()
	writeOf(h, w)
	h.step(Invalidated{Token: pages.Token})
	h.out = nil
	return h, w
}

// Reads see a deferred write before the servers have it.
func TestReadsSeeDeferredWrites(t *testing.T) {
	data := bytes.Repeat([]byte("new "), 10)
	h, w := withDeferredWrite(t, data)
	old := mapOf(regular(10, 100, 1), pattern(0, 100))
	want := append(bytes.Clone(data), pattern(0, 100)[len(data):]...)
	h.wantData(h.readVia(10, old), want, nil)
	h.reply(w.ID, attrOf(10, 100, 2))
	// Another mount has written since, so the deferred write is no longer
	// overlaid.
	h.wantData(h.readVia(10, mapOf(regular(10, 100, 3), pattern(0, 100))), pattern(0, 100), nil)
}

// Later changes must not overtake a deferred write.
func TestChangesWaitForDeferredWrites(t *testing.T) {
	for name, op := range map[string]any{
		"truncate": &meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 5},
		"write":    WriteFile{Ino: 10, Off: 3, Data: []byte("x")},
		"append":   WriteFile{Ino: 10, Append: true, Data: []byte("x")},
	} {
		t.Run(name, func(t *testing.T) {
			h, w := withDeferredWrite(t, []byte("new"))
			h.request(op)
			h.wantQuiet("it would overtake")
			h.reply(w.ID, attrOf(10, 100, 2))
			if len(sentOps(h)) == 0 && len(take[Answer](h)) == 0 {
				t.Fatal("it does not go on")
			}
		})
	}
}

// fsync, close and syncfs wait for a deferred write, which msync has reported
// as written.
func TestSyncWaitsForDeferredWrites(t *testing.T) {
	for name, op := range map[string]any{"fsync": Fsync{Ino: 10}, "close": Flush{Ino: 10}, "syncfs": SyncAll{}} {
		t.Run(name, func(t *testing.T) {
			h, w := withDeferredWrite(t, []byte("new"))
			id := h.request(op)
			h.wantQuiet("not written yet")
			h.reply(w.ID, attrOf(10, 100, 2))
			h.wantResult(id)
		})
	}
	t.Run("interrupted", func(t *testing.T) {
		h, w := withDeferredWrite(t, []byte("new"))
		id := h.request(Fsync{Ino: 10})
		h.step(Cancel{ID: id})
		h.wantErr(id, errs.Interrupted)
		h.reply(w.ID, attrOf(10, 100, 2))
		h.wantQuiet("the request was cancelled")
	})
}

// The next fsync reports data that was lost while the file was closed, once. A
// close does not.
func TestLossInClosedFileIsReported(t *testing.T) {
	lose := func(t *testing.T) *harness {
		h := withCredit(t)
		h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
		h.hold(meta.LeaseWrite, regular(10, 0, 1))
		h.step(OpenFile{Ino: 10})
		h.write(10, 0, 10)
		h.wantResult(h.request(Flush{Ino: 10}))
		h.step(CloseFile{Ino: 10})
		h.evict()
		h.out = nil
		return h
	}
	t.Run("fsync", func(t *testing.T) {
		h := lose(t)
		h.step(OpenFile{Ino: 10})
		h.wantResult(h.request(Flush{Ino: 10}))
		h.wantErr(h.request(Fsync{Ino: 10}), errs.IO)
		h.wantResult(h.request(Fsync{Ino: 10}))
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

// The reply to an unlock may grant a lease on a file that is unlinked and that
// the kernel has forgotten. No later event would release it.
func TestLeaseGrantedWithLastUnlockIsReleased(t *testing.T) {
	h := withCredit(t)
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseRead, regular(10, 0, 1))
	h.c.leases.nodeOf(10).unlinked = true
	h.c.locks.set(meta.FileLock{Ino: 10, Owner: 1, Kind: meta.LockExcl, End: 9}, false)
	id := h.request(&meta.SetLock{Lock: meta.FileLock{Ino: 10, Owner: 1, End: 9}})
	unlock := h.op()
	h.step(Forget{Ino: 10, N: 1})
	h.frame(&meta.Reply{ID: unlock.ID, Outcome: succeed(&meta.EmptyResult{}), Grants: []meta.Grant{{Ino: 10, Kind: meta.LeaseWrite}}})
	h.wantResult(id)
	h.advance(1)
	if s := h.c.Stats(); s.WriteLeases+s.ReadLeases != 0 {
		t.Fatalf("%+v", s)
	}
}

// An interrupted O_SYNC write must not consume the error of an earlier loss.
func TestInterruptedWriteKeepsPendingError(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	id := h.request(WriteFile{Ino: 10, Data: []byte("x"), Sync: true})
	h.reply(h.op().ID, &meta.AcquireResult{Attrs: make([]meta.Attr, 1)}) // refused: the servers execute it
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	w := h.op()
	h.c.wb.recordLoss(h.c.wb.ensureFile(10), errs.E("block.put", errs.NoSpace, "", nil))
	h.streamDown()
	h.step(Cancel{ID: id})
	h.wantErr(id, errs.Interrupted)
	h.streamUp()
	h.welcome(77)
	h.reply(w.ID, attrOf(10, 100, 2))
	h.out = nil
	h.wantErr(h.request(Fsync{Ino: 10}), errs.NoSpace)
}
