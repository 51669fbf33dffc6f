package core

import (
	"bytes"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestReadPlan(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseWrite, regular(10, 500, 4))
	id := h.request(ReadFile{Ino: 10, Off: 100, Len: 1000, Direct: true})
	o := h.op()
	if m := o.Op.(*meta.ReadMap); m.Ino != 10 || m.Off > 100 || m.Off+m.Len < 1100 {
		t.Fatalf("%+v", m)
	}
	block := chunk.BlockID{1}
	h.write(10, 250, 100) // written after the ReadMap was sent, and still visible
	h.reply(o.ID, &meta.MapResult{
		Attr: regular(10, 500, 4), Covered: 1100,
		Extents: []meta.Extent{
			{Off: 0, Len: 150, Kind: meta.ExtentInline, Inline: pattern(0, 150)},
			{Off: 200, Len: 200, Kind: meta.ExtentBlock, Block: block, BlockOff: 1000},
		},
		Blocks: []meta.BlockRef{{ID: block, PG: 3, Len: 1200}},
	})
	p := h.wantResult(id).(*FilePlan)
	if p.Attr.Size != 500 {
		t.Fatalf("size %d", p.Attr.Size)
	}
	want := []Piece{
		{Len: 50, Data: pattern(100, 50)},
		{Len: 50}, // hole
		{Len: 50, Block: p.Pieces[2].Block, BlockOff: 1000},
		{Len: 100, Data: pattern(250, 100)},
		{Len: 50, Block: p.Pieces[2].Block, BlockOff: 1150},
		{Len: 100}, // to the end of file
	}
	if len(p.Pieces) != len(want) || p.Pieces[2].Block.ID != block {
		t.Fatalf("pieces %+v", p.Pieces)
	}
	for i, w := range want {
		g := p.Pieces[i]
		if g.Len != w.Len || g.BlockOff != w.BlockOff || !bytes.Equal(g.Data, w.Data) || (g.Block == nil) != (w.Block == nil) {
			t.Errorf("piece %d: %+v, want %+v", i, g, w)
		}
	}
}

func TestReadEnds(t *testing.T) {
	h := ready(t)
	read := func(off uint64, n uint32, r *meta.MapResult) int {
		t.Helper()
		id := h.request(ReadFile{Ino: 10, Off: off, Len: n, Direct: true})
		h.reply(h.op().ID, r)
		total := 0
		for _, p := range h.wantResult(id).(*FilePlan).Pieces {
			total += int(p.Len)
		}
		return total
	}
	empty := func(size, covered uint64) *meta.MapResult {
		return &meta.MapResult{Attr: regular(10, size, 1), Covered: covered}
	}
	for _, c := range []struct {
		off  uint64
		n    uint32
		size uint64
		want int
	}{{0, 10, 5, 5}, {5, 10, 5, 0}, {9, 10, 5, 0}, {0, 0, 5, 0}, {0, 10, 0, 0}, {1 << 63, 10, 5, 0}, {2, 2, 5, 2}} {
		if got := read(c.off, c.n, empty(c.size, meta.MaxSize)); got != c.want {
			t.Errorf("read %d+%d of %d bytes: %d, want %d", c.off, c.n, c.size, got, c.want)
		}
	}
}

func TestReadInPieces(t *testing.T) {
	h := contended(t)
	id := h.request(ReadFile{Ino: 10, Len: 300, Direct: true})
	part := func(off, n, covered uint64) *meta.MapResult {
		return &meta.MapResult{Attr: regular(10, 300, 1), Covered: covered, Extents: []meta.Extent{
			{Off: off, Len: uint32(n), Kind: meta.ExtentInline, Inline: pattern(off, int(n))}}}
	}
	h.reply(h.op().ID, part(0, 100, 100))
	o := h.op() // the map is incomplete
	if m := o.Op.(*meta.ReadMap); m.Off != 100 || m.Len != 200 {
		t.Fatalf("%+v", m)
	}
	h.reply(o.ID, part(100, 200, 300))
	if got := assemble(h.wantResult(id).(*FilePlan), nil); !bytes.Equal(got, pattern(0, 300)) {
		t.Fatal("wrong bytes")
	}
	id = h.request(ReadFile{Ino: 10, Len: 300, Direct: true})
	for range 2 { // from the start of the file, and then for the read itself
		h.reply(h.op().ID, part(0, 100, 0))
	}
	h.wantErr(id, errs.Corrupt)
}

func TestCorruptMaps(t *testing.T) {
	inline := func(off uint64, n int) meta.Extent {
		return meta.Extent{Off: off, Len: 100, Kind: meta.ExtentInline, Inline: make([]byte, n)}
	}
	block := meta.Extent{Len: 100, Kind: meta.ExtentBlock, Block: chunk.BlockID{1}, BlockOff: 10}
	for name, m := range map[string]*meta.MapResult{
		"overlap":         {Extents: []meta.Extent{inline(0, 100), inline(50, 100)}},
		"order":           {Extents: []meta.Extent{inline(100, 100), inline(0, 100)}},
		"length":          {Extents: []meta.Extent{inline(0, 99)}},
		"block missing":   {Extents: []meta.Extent{block}},
		"block too short": {Extents: []meta.Extent{block}, Blocks: []meta.BlockRef{{ID: chunk.BlockID{1}, Len: 109}}},
	} {
		t.Run(name, func(t *testing.T) {
			h := ready(t)
			id := h.request(ReadFile{Ino: 10, Len: 300, Direct: true})
			m.Attr, m.Covered = regular(10, 300, 1), 300
			h.reply(h.op().ID, m)
			h.wantErr(id, errs.Corrupt)
			if s := h.c.Stats(); s.Files != 0 {
				t.Fatal("record stays")
			}
		})
	}
}

// A map that is older than a truncation is requested again.
func TestMapOlderThanTruncate(t *testing.T) {
	h := contended(t)
	read := h.request(ReadFile{Ino: 10, Len: 500, Direct: true})
	m := h.op()
	cut := h.request(&meta.SetAttr{Ino: 10, Set: meta.SetSize})
	h.reply(h.op().ID, attrOf(10, 0, 5))
	h.wantResult(cut)
	h.reply(m.ID, &meta.MapResult{Attr: regular(10, 4, 4), Covered: 500,
		Extents: []meta.Extent{{Len: 4, Kind: meta.ExtentInline, Inline: []byte("AAAA")}}})
	h.reply(h.op().ID, &meta.MapResult{Attr: regular(10, 0, 5), Covered: 500})
	if got := h.wantResult(read).(*FilePlan); len(got.Pieces) != 0 {
		t.Fatalf("read %+v", got.Pieces)
	}
}
