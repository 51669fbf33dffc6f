package engine

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakedisk"
)

// A short read depends on its own pages only, and never returns damaged ones, whatever
// happens to the page checksums.
func TestPageChecksums(t *testing.T) {
	const segment, sums = "/store/seg-00000001", "/store/sums-00000001"
	fs, rng := fakedisk.NewMem(), rand.New(rand.NewPCG(1, 1))
	cfg := testConfig(fs, "/store")
	cfg.manual = true // or the block may go to a segment that maintenance has prepared
	s := mustOpen(t, cfg)
	b := chunktest.Block(1, 3*chunk.SumStride+5000)
	chunktest.MustPut(t, s, b)
	read := func(off, n int) error {
		t.Helper()
		got, err := chunk.Get(t.Context(), s, chunktest.Grant(), b.ID, uint32(off), uint32(n))
		if err == nil && !bytes.Equal(got, b.Data[off:off+n]) {
			t.Fatalf("%d bytes at %d are wrong", n, off)
		}
		return err
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	damagePage := func(n int64) { must(fs.Corrupt(segment, dataStart+sector+n*page+7, 1, rng)) }
	readRandomly := func(from int) {
		for range 200 {
			off := from + rng.IntN(len(b.Data)-from)
			must(read(off, 1+rng.IntN(min(3*page, len(b.Data)-off))))
		}
	}

	damagePage(1)
	must(read(0, page))
	readRandomly(2 * page)
	chunktest.WantKind(t, read(page-1, 2), errs.Corrupt)

	must(fs.Corrupt(sums, 0, 200, rng))
	chunktest.WantKind(t, read(page, page), errs.Corrupt)
	readRandomly(chunk.SumStride)

	must(fs.Remove(sums)) // as in a store of an earlier release
	s.sums.closeAll()
	must(read(chunk.SumStride, 1))
	damagePage(chunk.SumStride/page + 1)
	must(read(chunk.SumStride+2*page, page)) // the first read has stored the checksums again
}
