package blockbuf

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

const piece = Size / 4

func TestStreamIsContiguous(t *testing.T) {
	var c Copier
	var copies [8][]byte
	for _, i := range []int{0, 1, 2, 3, 5, 4, 7, 6} {
		copies[i] = c.Copy(1, uint64(i*piece), bytes.Repeat([]byte{byte(i)}, piece))
	}
	if cap(copies[0]) >= Size {
		t.Error("the first write of a file took a whole block")
	}
	if cap(copies[4]) != Size || !bytes.Equal(copies[4][:Size], bytes.Join(copies[4:], nil)) {
		t.Error("the second block is not contiguous")
	}
}

func TestCopiesNeverChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	var c Copier
	var copies [][]byte
	for i, off := 0, uint64(0); i < 200; i++ {
		n := minWrite/2 + rng.IntN(piece)
		if rng.IntN(8) == 0 {
			off -= min(off, rng.Uint64N(2*piece))
		}
		copies = append(copies, c.Copy(1, off, bytes.Repeat([]byte{byte(i)}, n)))
		off += uint64(n)
	}
	for i, p := range copies {
		if bytes.Count(p, []byte{byte(i)}) != len(p) {
			t.Fatalf("copy %d was overwritten", i)
		}
	}
}
