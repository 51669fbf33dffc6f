package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No later write or truncation makes the size cover a block that was not stored.
func TestLostBlockUnderLease(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	h.hold(meta.LeaseWrite, regular(10, 100, 1))
	h.write(10, 100, 5000)
	id := h.request(Fsync{Ino: 10})
	h.write(10, 6000, 10)
	h.wantResult(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 7000}))
	h.write(10, 7000, 10)
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.advance(logDelay)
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
	h.wantErr(id, errs.NoSpace)
	h.wantErr(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: 7000}), errs.NoSpace)
	h.wantErr(h.request(WriteFile{Ino: 10, Off: 7010, Data: []byte("x")}), errs.NoSpace)
}

// A file that is rolled back does not take a block that it shares from the other file.
func TestRollbackKeepsSharedBlock(t *testing.T) {
	h := withCredit(t, func(c *Config) { c.BlockSize = 1 << 20 })
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.hold(meta.LeaseWrite, regular(11, 0, 1))
	h.write(10, 0, 5000)
	h.request(Fsync{Ino: 10})
	doomed := h.put()
	h.write(10, 5000, 5000)
	h.write(11, 0, 5000)
	h.advance(h.c.cfg.DirtyAge)
	shared := h.put()
	h.stored(shared)
	h.step(BlockFailed{Token: doomed.Token, Err: errs.E("put", errs.IO, "", nil)})
	h.advance(logDelay)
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

// If a page is written back while the file's size is not cached, and its block
// cannot be stored, the file keeps its size.
func TestLostBlockOfUnknownSize(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.request(&meta.GetXattr{Ino: 10, Name: "user.x"})
	h.replyWithGrants(h.op().ID, &meta.BytesResult{}, writeGrants(10)) // a write lease without attributes
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	v := one(h, take[Invalidate](h), "invalidations")
	h.out = nil
	h.wantResult(h.request(WriteFile{Ino: 10, Data: pattern(0, 5000), Writeback: true}))
	h.step(Invalidated{Token: v.Token})
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.advance(logDelay)
	for _, r := range h.records() {
		if x, ok := r.Op.(*meta.SetAttr); !ok || x.Set&meta.SetSize != 0 {
			t.Fatalf("record %T %+v", r.Op, r.Op)
		}
	}
	h.ackLog()
	h.wantErr(h.request(Fsync{Ino: 10}), errs.NoSpace)
}
