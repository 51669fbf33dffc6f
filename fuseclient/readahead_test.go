package fuseclient

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

func TestReadAheadFollowsOnlyStreams(t *testing.T) {
	const mib, size = 1 << 20, 200<<20 + 5
	readAt := func(a *readAhead, off uint64, length uint32) (from, to uint64) {
		return a.advanceLocked(&core.FilePlan{Attr: meta.Attr{Ino: 2, Size: size}, Off: off, Pieces: []core.Piece{{Len: length}}})
	}
	a, fetched := &readAhead{limit: maxReadAhead}, uint64(0)
	for i := range uint64(200) {
		from, to := readAt(a, (i^1)*mib, mib) // each pair of reads arrives in the wrong order
		if from == to {
			continue
		}
		read := (i + 1) * mib
		if fetched > 0 && from != fetched || to > read+mib+min(read, maxReadAhead) || to%chunk.MaxBlock != 0 && to != size {
			t.Fatalf("after %d MiB and a fetch up to %d, the next is from %d to %d", i+1, fetched, from, to)
		}
		fetched = to
	}
	if fetched != size {
		t.Errorf("fetched ahead up to %d of %d", fetched, size)
	}
	for name, read := range map[string]struct {
		stride uint64
		length uint32
	}{"columns": {10 * mib, mib}, "samples": {mib, 4096}} {
		a := &readAhead{limit: maxReadAhead}
		for off := uint64(0); off < size-mib; off += read.stride {
			if from, to := readAt(a, off, read.length); from < to {
				t.Errorf("%s: a read at %d fetches up to %d", name, off, to)
			}
		}
	}
}
