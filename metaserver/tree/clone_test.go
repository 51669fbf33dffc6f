package tree

import (
	"bytes"
	"math"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestCloneLimitsAndSpace(t *testing.T) {
	w, id := newWorld(t), chunk.BlockID{1}
	a, b := w.make(meta.RootIno, "a", file).Ino, w.make(meta.RootIno, "b", file|meta.ModeSetuid).Ino
	w.writeBlock(a, id, 0)
	size, all := w.attr(a).Size, &meta.Clone{Ino: b, Source: a, Len: math.MaxUint64, KillPriv: true}
	w.refuse(errs.Unsupported, all)
	w.space.Version = meta.ClusterV3
	w.refuse(errs.IsDir, &meta.Clone{Ino: b, Source: meta.RootIno, Len: 1})
	w.refuse(errs.IsDir, &meta.Clone{Ino: meta.RootIno, Source: a, Len: 1})
	w.refuse(errs.Invalid, &meta.Clone{Ino: a, Off: 1, Source: a, Len: 2})
	w.refuse(errs.FileTooLarge, &meta.Clone{Ino: b, Off: math.MaxUint64, Source: a, Len: 2})
	if _, err := w.space.ApplyWithin(w.tx, w.st, all, Room{Bytes: 2*size - 1, Files: 9}); !errs.Is(err, errs.Quota) {
		t.Errorf("beyond the quota: %v", err)
	}
	if r := w.do(&meta.Clone{Ino: b, Off: 7, Source: a, SourceOff: size, Len: 1}).(*meta.AttrResult); r.Off != 7 || r.Attr.Size != 0 {
		t.Errorf("from the end: %+v", r)
	}
	if r := w.do(all).(*meta.AttrResult); r.Off != size || r.Attr.Size != size || r.Attr.Mode != file {
		t.Errorf("got %+v", r)
	}
	for i, ino := range []meta.Ino{a, b} {
		w.check()
		w.do(&meta.SetAttr{Ino: ino, Set: meta.SetSize})
		if rec, _, err := Block(w.tx, id); err != nil || rec.Live != uint64(1-i)*size {
			t.Errorf("after %d truncations: %+v, %v", i+1, rec, err)
		}
	}
}

// With a small step size, the extents of either file end a step.
func TestCloneInSteps(t *testing.T) {
	const size = 300
	w, r := newWorld(t), rand.New(rand.NewPCG(1, 1))
	w.space.Version, w.space.cut = meta.ClusterV3, 2
	inos := []meta.Ino{w.make(meta.RootIno, "a", file).Ino, w.make(meta.RootIno, "b", file).Ino}
	var want [2][size]byte
	for i, stride := range []int{3, 10} {
		for off := stride; off <= size; off += stride {
			data := bytes.Repeat([]byte{byte(1 + r.IntN(255))}, stride-1)
			copy(want[i][off-len(data):], data)
			w.do(&meta.Write{Ino: inos[i], Extents: []meta.Extent{
				{Off: uint64(off - len(data)), Len: uint32(len(data)), Kind: meta.ExtentInline, Inline: data},
			}})
		}
	}
	for range 300 {
		to := r.IntN(2)
		x := &meta.Clone{Ino: inos[to], Off: r.Uint64N(size - 60), Len: 60, Source: inos[1-to], SourceOff: r.Uint64N(size - 60)}
		res := w.do(x).(*meta.AttrResult)
		copy(want[to][x.Off:res.Off], want[1-to][x.SourceOff:])
		var got [size]byte
		for _, e := range w.do(&meta.ReadMap{Ino: x.Ino, Len: size}).(*meta.MapResult).Extents {
			copy(got[e.Off:], e.Inline)
		}
		holes := uint64(bytes.Count(got[:], []byte{0}))
		if got != want[to] || res.Off == x.Off || res.Off == x.Off+x.Len || res.Attr.Bytes != size-holes {
			t.Fatalf("%+v: %+v with %v, want %v", x, res, got, want[to])
		}
		w.check()
	}
	w.do(&meta.SetAttr{Ino: inos[0], Set: meta.SetSize, Size: 9})
	w.refuse(errs.Again, &meta.Clone{Ino: inos[0], Source: inos[1], Len: 1})
	w.refuse(errs.Again, &meta.Clone{Ino: inos[1], Source: inos[0], Len: 1})
}
