package iobuf

import (
	"testing"
	"time"
)

func TestBuffersStartAtAPage(t *testing.T) {
	for size := 1; size <= 8<<20; size *= 2 {
		for _, n := range []int{size, size + 1, size} {
			b := Get(n)
			if len(b.Bytes) != n || cap(b.Bytes) != n || !StartsAt(b.Bytes, 4096) {
				t.Errorf("asked for %d bytes, got %d of %d at %#x", n, len(b.Bytes), cap(b.Bytes), address(b.Bytes))
			}
			b.Free()
		}
	}
}

func TestUnusedMemoryGoesBack(t *testing.T) {
	var p hugePool
	idle, busy := p.get(hugePage), p.get(hugePage)
	idle.whole[0], busy.whole[0] = 1, 1
	p.put(idle)
	for round := range time.Duration(3) {
		p.put(busy)
		p.trim(time.Now().Add(round * keepTime))
		if p.get(hugePage) != busy || busy.whole[0] != 1 {
			t.Fatal("a buffer in steady use was dropped")
		}
	}
	if idle.whole[0] != 0 {
		t.Error("an unused buffer still has its memory")
	}
}
