package extentmap

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// content returns bytes that identify where each byte of the ranges comes from.
func content(ranges ...Range) (out []byte) {
	for _, r := range ranges {
		for i := range r.End - r.Off {
			switch {
			case r.Inline != nil:
				out = append(out, r.Inline[i])
			case r.Block != nil:
				out = append(out, r.Block.ID[0]+byte(r.BlockOff)+byte(i))
			default:
				out = append(out, 0)
			}
		}
	}
	return out
}

func TestMapAgreesWithAnArray(t *testing.T) {
	const size = 200
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c := New(1 << 20)
		m := c.Fill(1, 1)
		want, known := make([]byte, size), make([]byte, size)
		for range 40 {
			r := Range{Off: rng.Uint64N(size - 20)}
			r.End = r.Off + 1 + rng.Uint64N(20)
			if kind := rng.IntN(3); kind > 0 {
				r.Block, r.BlockOff = &meta.BlockRef{ID: chunk.BlockID{byte(rng.Uint32())}}, rng.Uint32N(100)
				if kind == 2 {
					r = Range{Off: r.Off, End: r.End, Inline: content(r)}
				}
			}
			overwrite := rng.IntN(2) == 0
			if overwrite {
				c.Overwrite(m, r)
			} else {
				c.Fill(1, 1, r)
			}
			for i, b := range content(r) {
				if at := r.Off + uint64(i); overwrite || known[at] == 0 {
					want[at], known[at] = b, 1
				}
			}
			lo := rng.Uint64N(size - 30)
			hi := lo + rng.Uint64N(30)
			got, ok := m.Lookup(lo, hi)
			if ok == bytes.Contains(known[lo:hi], []byte{0}) || ok && !bytes.Equal(content(got...), want[lo:hi]) {
				t.Fatalf("seed %d: [%d, %d) is %v, %t; want %v, known %v", seed, lo, hi, content(got...), ok, want[lo:hi], known[lo:hi])
			}
		}
		c.Drop(1)
		if c.cost != 0 {
			t.Fatalf("seed %d: an empty cache costs %d", seed, c.cost)
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	const limit = 8 << 20
	c := New(limit)
	c.Fill(1, 1, Range{End: 10})
	large := c.Fill(2, 1)
	page := make([]byte, 4096)
	for i := range uint64(100_000) {
		r := Range{Off: i * 4096, End: (i + 1) * 4096}
		if i%50 == 0 {
			r.Inline = page
		}
		c.Overwrite(large, r)
		if _, ok := large.Lookup(r.Off, r.End); !ok || c.cost > limit || large.inline > MaxInline {
			t.Fatalf("range %d: known %t, cost %d, inline %d", i, ok, c.cost, large.inline)
		}
	}
	if !c.Has(1) || c.Check() != nil {
		t.Fatalf("a fragmented file evicted another one, or: %v", c.Check())
	}
}

func TestEvictsTheLeastRecentlyUsed(t *testing.T) {
	c := New(2 * mapCost)
	c.Fill(1, 1)
	c.Fill(2, 1)
	c.Get(1)
	c.Fill(3, 1)
	if len(c.Files()) != 2 || !c.Has(1) || !c.Has(3) {
		t.Fatalf("cached: %v", c.Files())
	}
}

func TestMalformedReply(t *testing.T) {
	inline := func(off uint64, n int) meta.Extent {
		return meta.Extent{Off: off, Len: 10, Kind: meta.ExtentInline, Inline: make([]byte, n)}
	}
	for name, extents := range map[string][]meta.Extent{
		"overlap":       {inline(0, 10), inline(5, 10)},
		"short data":    {inline(0, 9)},
		"unknown block": {{Len: 10, Kind: meta.ExtentBlock, Block: chunk.BlockID{1}}},
		"short block":   {{Len: 10, Kind: meta.ExtentBlock, BlockOff: 1}},
	} {
		m := &meta.MapResult{Extents: extents, Blocks: []meta.BlockRef{{Len: 10}}}
		if _, err := FromReply(m, 0, 100); !errs.Is(err, errs.Corrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestReleaseDropsAMapOnlyWhenRoomIsNeeded(t *testing.T) {
	c := New(8 * mapCost)
	c.Release(c.Fill(1, 1))
	c.Fill(2, 1)
	c.Release(c.Fill(3, 1))
	if !c.Has(1) || c.Has(3) {
		t.Errorf("the cache has the maps of %v, want 1 and 2", c.Files())
	}
}
