package blockbuf

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
)

func newPool(limit int) *Pool {
	return &Pool{Limit: limit, Reserve: func() Memory { return nil }, OnFree: func(b []byte) { clear(b) }}
}

func TestStreamsAreContiguous(t *testing.T) {
	for _, piece := range []int{4 << 10, 64 << 10, 1 << 20} {
		p, data := newPool(8), make([]byte, piece)
		var buffers [4]*Buffer
		for i := range 2 * Size / piece {
			if i%(Size/piece) < 4 {
				i ^= 1 // requests overtake each other
			}
			for file := range buffers {
				buf, at := p.Find(p.Copy(uint64(file), uint64(i*piece), data))
				if i*piece < Size {
					continue
				}
				if buf == nil || at != i*piece-Size || buffers[file] != nil && buffers[file] != buf {
					t.Fatalf("write %d of %d bytes to file %d is out of place", i, piece, file)
				}
				buffers[file] = buf
			}
		}
	}
}

func TestSmallFilesTakeNoBuffer(t *testing.T) {
	p := newPool(8)
	for file := range uint64(100) {
		p.Copy(file, 0, make([]byte, minPacked-1))
	}
	if p.InUse() != 0 {
		t.Errorf("%d buffers", p.InUse())
	}
}

func TestCopiesLastUntilReleased(t *testing.T) {
	rng, p := rand.New(rand.NewPCG(1, 1)), newPool(4)
	var copies [][]byte
	var values []byte
	release := func(i int) {
		if bytes.Count(copies[i], values[i:i+1]) != len(copies[i]) {
			t.Fatal("a copy was overwritten")
		}
		buf, _ := p.Find(copies[i])
		buf.Release()
		copies, values = slices.Delete(copies, i, i+1), slices.Delete(values, i, i+1)
	}
	for i, off := 0, uint64(0); i < 500; i++ {
		if rng.IntN(16) == 0 {
			off -= min(off, rng.Uint64N(Size/2))
		}
		n, value := min(1+rng.IntN(Size/4), int(Size-off%Size)), byte(1+i%255)
		copies, values = append(copies, p.Copy(1, off, bytes.Repeat([]byte{value}, n))), append(values, value)
		off += uint64(n)
		if p.InUse() > p.Limit {
			t.Fatalf("%d buffers", p.InUse())
		}
		for len(copies) > rng.IntN(100) {
			release(rng.IntN(len(copies)))
		}
	}
	for len(copies) > 0 {
		release(0)
	}
	if p.InUse() != 0 {
		t.Errorf("%d buffers are left", p.InUse())
	}
}
