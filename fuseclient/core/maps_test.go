package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

func mapOf(a meta.Attr, data []byte) *meta.MapResult {
	m := &meta.MapResult{Attr: a, Covered: meta.MaxSize}
	if len(data) > 0 {
		m.Extents = []meta.Extent{{Len: uint32(len(data)), Kind: meta.ExtentInline, Inline: data}}
	}
	return m
}

func (h *harness) readVia(ino meta.Ino, m *meta.MapResult, grants ...meta.Grant) *FilePlan {
	h.t.Helper()
	id := h.request(ReadFile{Ino: ino, Len: 10000, Direct: true})
	o := h.op()
	if o.Op.Kind() != meta.KindReadMap {
		h.t.Fatalf("sent %T", o.Op)
	}
	h.frame(&meta.Reply{ID: o.ID, Outcome: succeed(m), Grants: grants})
	return h.wantResult(id).(*FilePlan)
}

func TestMapIsKeptUnderALease(t *testing.T) {
	h := withCredit(t)
	data := pattern(0, 100)
	a := regular(10, 100, 3)
	read := meta.Grant{Ino: 10, Kind: meta.LeaseRead}
	if p := h.readVia(10, mapOf(a, data)); p.Keep {
		t.Fatal("kept without a lease")
	}
	if p := h.readVia(10, mapOf(a, data), read); !p.Keep {
		t.Fatal("not kept under a lease")
	}
	p := h.read(10, 50, 100)
	h.wantData(p, data[50:], nil)
	if !p.Keep || p.Attr.Size != 100 {
		t.Fatalf("%+v", p)
	}
	// The adapter found a block gone.
	id := h.request(ReadFile{Ino: 10, Len: 10000, Fresh: true})
	h.frame(&meta.Reply{ID: h.op().ID, Outcome: succeed(mapOf(a, data)), Grants: []meta.Grant{read}})
	h.wantResult(id)
	// A recall drops the map at the Ack.
	h.frame(&meta.Recall{ID: 5, Items: []meta.RecallItem{{Ino: 10, Mode: meta.RecallRelease}}})
	for _, v := range take[Invalidate](h) {
		h.step(Invalidated{Token: v.Token})
	}
	one(h, frames[*meta.Ack](h), "acks")
	h.out = nil
	if p := h.readVia(10, mapOf(a, data)); p.Keep {
		t.Fatal("kept after a recall")
	}
	// A map that takes two replies.
	big := &meta.MapResult{Attr: regular(10, 100, 3), Covered: 80}
	big.Extents = []meta.Extent{{Len: 80, Kind: meta.ExtentInline, Inline: data[:80]}}
	id = h.request(ReadFile{Ino: 10, Len: 100})
	o := h.op()
	if o.Op.(*meta.ReadMap).Len != meta.MaxSize {
		t.Fatalf("%+v", o.Op)
	}
	h.frame(&meta.Reply{ID: o.ID, Outcome: succeed(big), Grants: []meta.Grant{read}})
	o = h.op()
	if m := o.Op.(*meta.ReadMap); m.Off != 80 || m.Len != 20 {
		t.Fatalf("%+v", o.Op)
	}
	rest := &meta.MapResult{Attr: a, Covered: 100, Extents: []meta.Extent{{Off: 80, Len: 20, Kind: meta.ExtentInline, Inline: data[80:]}}}
	h.frame(&meta.Reply{ID: o.ID, Outcome: succeed(rest), Grants: []meta.Grant{read}})
	h.wantData(h.wantResult(id).(*FilePlan), data, nil)
	h.wantData(h.read(10, 0, 80), data[:80], nil)
	h.wantData(h.read(10, 75, 10), data[75:85], nil)
}

// TestSyncedPagesStayInTheMap: a database reads what it has committed without
// asking the servers.
func TestSyncedPagesStayInTheMap(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.readVia(10, mapOf(regular(10, 0, 1), nil))
	const page, last = 4 << 10, 39
	for i := range uint64(last + 1) {
		h.write(10, i*page, page)
		id := h.request(Fsync{Ino: 10})
		h.record()
		h.ackLog()
		h.wantResult(id)
	}
	h.wantData(h.read(10, 0, page), pattern(0, page), nil)
	end := pattern(last*page, page)
	h.wantData(h.read(10, last*page, page), end, nil)
	h.wantResult(h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize, Size: page + 10}))
	h.write(10, last*page, 5)
	want := append(pattern(0, page+10), make([]byte, (last-1)*page-10)...)
	h.wantData(h.read(10, 0, (last+1)*page), append(want, end[:5]...), nil)
}
