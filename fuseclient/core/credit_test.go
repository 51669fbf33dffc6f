package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Credit under a quota is spent locally. On request the client returns the
// rest, and reports when the changes that used credit have reached the servers.
func TestCreditUnderAQuota(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.frame(&meta.Credited{Return: true}) // a limit was set
	told := frames[*meta.Credit](h)
	if len(told) != 2 || told[0].Held != (meta.Room{}) || told[1].Bytes != 0 {
		t.Fatalf("%+v", told)
	}
	h.advance(refusalBackoff)
	id := h.request(&meta.Make{Parent: 1, Name: "sync", Mode: meta.ModeRegular, Excl: true})
	if want := one(h, frames[*meta.Credit](h), "credits"); want.Bytes == 0 || want.Files == 0 || want.Groups != 0 {
		t.Fatalf("%+v", want)
	}
	dir := dirAttr(1)
	dir.Size = 1
	h.completeInval()
	h.replyWithGrants(h.op().ID, &meta.EntryResult{Attr: regular(900, 0, 1), Created: true}, writeGrants(1, 900))
	h.wantResult(id)
	id = h.request(&meta.GetAttr{Ino: 1})
	h.replyWithGrants(h.op().ID, &meta.AttrResult{Attr: dir}, writeGrants(1))
	h.wantResult(id)
	h.frame(&meta.Credited{Bytes: 100, Files: 2})
	h.advance(refusalBackoff)
	a := h.make(1, "a", meta.ModeRegular|0o644)
	h.frame(&meta.Credited{Bytes: 0, Files: 0})
	frames[*meta.Credit](h)
	h.write(a.Ino, 0, 60)

	h.frame(&meta.Credited{Return: true})
	sent := take[Send](h)
	back, ok := sent[0].Frame.(*meta.Credit)
	if !ok || back.Held.Files != 1 || back.Held.Bytes < 60 || back.Bytes != 0 {
		t.Fatalf("%+v", sent[0].Frame)
	}
	if l, ok := sent[1].Frame.(*meta.Log); !ok || len(l.Records) != 2 {
		t.Fatalf("%+v", sent[1].Frame)
	}
	h.frame(&meta.LogAck{Seq: h.c.log.sent})
	if last := one(h, frames[*meta.Credit](h), "credits"); last.Held != (meta.Room{}) || last.Files != 0 {
		t.Fatalf("%+v", last)
	}
	// Nothing is left: the servers decide.
	h.request(WriteFile{Ino: a.Ino, Off: 60, Data: make([]byte, 10)})
	if o := h.op(); o.Op.Kind() != meta.KindWrite {
		t.Fatalf("%+v", o)
	}
}

// A subtree mount has 100 bytes of credit. It buffers a write only if that is sure to fit.
func TestWritesThatCreditDoesNotCover(t *testing.T) {
	recall := func(h *harness, ino meta.Ino) {
		h.c.pins.pinFromReply(&meta.Attr{Ino: ino}, true)
		h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: ino, Mode: meta.RecallRelease}}})
	}
	const plain, linked = 10, 11
	for name, tt := range map[string]struct {
		before   func(*harness)
		ino      meta.Ino
		size     int
		buffered bool
	}{
		"within the credit":              {ino: plain, size: 110, buffered: true},
		"overwrite of a file with links": {ino: linked, size: 10, buffered: true},
		"growth of a file with links":    {ino: linked, size: 11},
		"during a recall, without attributes": {ino: plain, size: 111, before: func(h *harness) {
			h.c.cache.dropStaleAttr(plain) // as after EDQUOT
			recall(h, plain)
		}},
		"after mapped pages took the credit": {ino: plain, size: 111, before: func(h *harness) {
			recall(h, plain)
			h.wantResult(h.request(WriteFile{Ino: plain, Off: 10, Data: make([]byte, 100), Writeback: true}))
		}},
		"recalled during a request for more": {ino: plain, size: 11, before: func(h *harness) {
			h.advance(refusalBackoff)
			h.write(plain, 0, 1)
			h.frame(&meta.Credited{Return: true})
		}},
		"on a new stream": {ino: plain, size: 11, before: func(h *harness) {
			h.streamDown()
			h.advance(refusalBackoff)
			h.streamUp()
			h.welcome(77)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			h.streamUp()
			h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(5), TTLMillis: 15000, Now: 1e18})
			h.out = nil
			for i, ino := range []meta.Ino{plain, linked} {
				a := regular(ino, 10, 1)
				a.Bytes, a.Nlink = 10, uint32(1+i)
				h.hold(meta.LeaseWrite, a)
			}
			h.frame(&meta.Credited{Bytes: 100})
			if tt.before != nil {
				tt.before(h)
			}
			h.out = nil
			id := h.request(WriteFile{Ino: tt.ino, Data: make([]byte, tt.size)})
			if tt.buffered {
				h.wantResult(id)
				return
			}
			h.ackLog()
			for _, v := range take[Invalidate](h) {
				h.step(Invalidated{Token: v.Token})
			}
			h.replyErr(h.op().ID, errs.Quota)
			h.wantErr(id, errs.Quota)
		})
	}
}

// Mapped pages that a recall flushes beyond the credit delay neither the kernel nor the Ack.
// The servers decide on them, and the next fsync reports a refusal.
func TestMappedPagesStayWithinTheQuota(t *testing.T) {
	h := withLeases(t)
	h.frame(&meta.Credited{Return: true})
	h.step(OpenFile{Ino: 10})
	h.c.pins.pinFromReply(&meta.Attr{Ino: 10}, true)
	h.hold(meta.LeaseWrite, regular(10, 4096, 1))
	h.out = nil
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	h.wantResult(h.request(WriteFile{Ino: 10, Data: make([]byte, 4096), Writeback: true}))
	for pending := take[Invalidate](h); len(pending) > 0; pending = take[Invalidate](h) {
		for _, v := range pending {
			h.step(Invalidated{Token: v.Token})
		}
	}
	if h.c.log.last != 0 {
		t.Fatal("the pages are in the log, which no quota limits")
	}
	var acked bool
	var write meta.OpID
	for _, sent := range take[Send](h) {
		switch f := sent.Frame.(type) {
		case *meta.Ack:
			acked = true
		case *meta.OpFrame:
			write = f.ID
		}
	}
	if !acked || write == 0 {
		t.Fatalf("Ack sent: %v, Write: %d", acked, write)
	}
	sync := h.request(Fsync{Ino: 10})
	h.replyErr(write, errs.Quota)
	h.wantErr(sync, errs.Quota)
}
