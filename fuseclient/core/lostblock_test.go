package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No later write or truncation makes the size cover a block that was not stored.
func TestLostBlockUnderLease(t *testing.T) {
	h := leasedData(t)
	h.step(OpenFile{Ino: 10})
	h.hold(meta.LeaseWrite, regular(10, 100, 1))
	h.write(10, 100, 5000)
	id := h.request(Fsync{Ino: 10})
	h.write(10, 6000, 10)
	h.answered(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 7000}))
	h.write(10, 7000, 10)
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.after(logDelay)
	recs := h.records()
	for _, r := range recs {
		if x, ok := r.Op.(*meta.SetAttr); !ok || x.Size != 100 {
			t.Fatalf("record %T %+v", r.Op, r.Op)
		}
	}
	if a := h.attr(10); a.Size != 100 || a.DataVersion != 1+uint64(len(recs)) || a.Mtime != recs[len(recs)-1].Now {
		t.Fatalf("attributes %+v after %d records", a, len(recs))
	}
	h.ackLog()
	h.refused(id, errs.NoSpace)
	h.refused(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 7000}), errs.NoSpace)
	h.refused(h.request(WriteFile{Ino: 10, Off: 7010, Data: []byte("x")}), errs.NoSpace)
}

// A file that is rolled back does not take a block that it shares from the other file.
func TestRollbackKeepsSharedBlock(t *testing.T) {
	h := leasedData(t, func(c *Config) { c.BlockSize = 1 << 20 })
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.hold(meta.LeaseWrite, regular(11, 0, 1))
	h.write(10, 0, 5000)
	h.request(Fsync{Ino: 10})
	doomed := h.put()
	h.write(10, 5000, 5000)
	h.write(11, 0, 5000)
	h.after(h.c.cfg.DirtyAge)
	shared := h.put()
	h.stored(shared)
	h.step(BlockFailed{Token: doomed.Token, Err: errs.E("put", errs.IO, "", nil)})
	h.after(logDelay)
	var writes []*meta.Write
	for _, r := range h.records() {
		if w, ok := r.Op.(*meta.Write); ok {
			writes = append(writes, w)
		}
	}
	if w := one(h, writes, "writes"); w.Ino != 11 || len(w.Blocks) != 1 || w.Blocks[0].ID != shared.ID {
		t.Fatalf("write %+v", w)
	}
}

// TestLostBlockOfUnknownSize: a page driven out of a file whose size is not
// known, and for which the chunk servers have no room, leaves the file as long
// as it was.
func TestLostBlockOfUnknownSize(t *testing.T) {
	h := leasedData(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinned(10, true)
	h.request(&meta.GetXattr{Ino: 10, Name: "user.x"})
	h.granted(h.op().ID, &meta.BytesResult{}, write(10)) // Write, and no attributes
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	v := one(h, take[Invalidate](h), "invalidations")
	h.out = nil
	h.answered(h.request(WriteFile{Ino: 10, Data: pattern(0, 5000), Writeback: true}))
	h.step(Invalidated{Token: v.Token})
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.after(logDelay)
	for _, r := range h.records() {
		if x, ok := r.Op.(*meta.SetAttr); !ok || x.Set&meta.SetSize != 0 {
			t.Fatalf("record %T %+v", r.Op, r.Op)
		}
	}
	h.ackLog()
	h.refused(h.request(Fsync{Ino: 10}), errs.NoSpace)
}
