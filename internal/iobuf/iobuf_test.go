package iobuf

import "testing"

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
