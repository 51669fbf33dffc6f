package engine

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakedisk"
)

// Puts into the reserve are bounded, open no space to others, and leave enough to empty the store.
func TestReservePuts(t *testing.T) {
	fs := fakedisk.NewMem()
	const segments, reserve, size = 8, 100 << 10, 8000
	fs.SetCapacity(segments*minSegment + reserve + 8192)
	cfg := smallConfig(fs)
	cfg.Reserve = reserve
	s := mustOpen(t, cfg)
	for round := range uint64(3) {
		blocks := fillUp(t, s, round<<20)
		taken := 0
		for i := uint64(1); ; i++ {
			b := chunktest.Block(round<<20+1<<19+i, size)
			b.Reserve = true
			if err := s.Put(t.Context(), chunktest.Grant(), b); errs.Is(err, errs.NoSpace) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			blocks, taken = append(blocks, b), taken+size
			if err := s.Put(t.Context(), chunktest.Grant(), chunktest.Block(1<<30, 20000)); !errs.Is(err, errs.NoSpace) {
				t.Fatalf("an ordinary put after %d bytes of the reserve: %v", taken, err)
			}
		}
		if taken < minSegment/4 || taken > minSegment/2+20000 {
			t.Errorf("round %d: the reserve took %d bytes, with segments of %d", round, taken, minSegment)
		}
		for _, b := range blocks {
			chunktest.WantBlock(t, s, b)
			if err := s.Delete(t.Context(), chunktest.Grant(), []chunk.BlockID{b.ID}); err != nil {
				t.Fatalf("delete in a full store: %v", err)
			}
			maintainAll(t, s)
		}
		if st, err := s.Status(t.Context()); err != nil || st.Free == 0 {
			t.Fatalf("round %d: status of the emptied store: %+v, %v", round, st, err)
		}
	}
}
