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

func TestFallocateLimitsAndSpace(t *testing.T) {
	w := newWorld(t)
	f := w.make(meta.RootIno, "f", file).Ino
	w.refuse(errs.Unsupported, &meta.Fallocate{Ino: f, Len: 1})
	w.space.Version = meta.ClusterV2
	w.refuse(errs.Invalid, &meta.Fallocate{Ino: f})
	w.refuse(errs.IsDir, &meta.Fallocate{Ino: meta.RootIno, Len: 1})
	w.refuse(errs.FileTooLarge, &meta.Fallocate{Ino: f, Off: 2, Len: math.MaxUint64})
	if _, err := w.space.ApplyWithin(w.tx, w.st, &meta.Fallocate{Ino: f, Len: 101}, Room{Bytes: 100, Files: 9}); !errs.Is(err, errs.Quota) {
		t.Errorf("allocation beyond the quota: %v", err)
	}
	id := chunk.BlockID{1}
	w.writeBlock(f, id, 0)
	if _, err := w.space.ApplyWithin(w.tx, w.st, &meta.Fallocate{Ino: f, Len: meta.MaxSize, Punch: true, KeepSize: true}, Room{}); err != nil {
		t.Fatalf("punch on a full drive: %v", err)
	}
	if rec, ok, err := Block(w.tx, id); err != nil || ok && rec.State == BlockLive || w.attr(f).Bytes != 0 {
		t.Errorf("the block was not freed: %+v, %v", rec, err)
	}
	w.check()
}

// With a small step size, punches take several steps and meet pending trims.
func TestPunchHoleBesideTrims(t *testing.T) {
	const size = 300
	for seed := range uint64(30) {
		w, r := newWorld(t), rand.New(rand.NewPCG(seed, 1))
		w.space.Version, w.space.cut = meta.ClusterV2, 2
		f, want := w.make(meta.RootIno, "f", file).Ino, make([]byte, size)
		write := func(off uint64, data []byte) {
			_, err := w.try(&meta.Write{Ino: f, Extents: []meta.Extent{{Off: off, Len: uint32(len(data)), Kind: meta.ExtentInline, Inline: data}}})
			if err == nil {
				copy(want[off:], data)
			} else if !errs.Is(err, errs.Again) {
				t.Fatal(err)
			}
		}
		for off := uint64(0); off < size; off += 3 {
			write(off, []byte{1, 2})
		}
		for step := range 20 {
			lo := r.Uint64N(size - 60)
			hi := lo + 1 + r.Uint64N(60)
			if step%3 == 0 {
				write(lo, bytes.Repeat([]byte{byte(step + 3)}, int(hi-lo)))
				continue
			}
			clear(want[lo:hi])
			for lo < hi {
				lo = w.do(&meta.Fallocate{Ino: f, Off: lo, Len: hi - lo, Punch: true}).(*meta.AttrResult).Off
			}
			got := make([]byte, size)
			for _, e := range w.do(&meta.ReadMap{Ino: f, Len: size}).(*meta.MapResult).Extents {
				copy(got[e.Off:], e.Inline)
			}
			w.check()
			if !bytes.Equal(got, want) {
				t.Fatalf("seed %d, step %d: wrong content", seed, step)
			}
		}
	}
}
