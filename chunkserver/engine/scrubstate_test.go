package engine

import (
	"errors"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/disk"
	"agentdrive/internal/testing/fakedisk"
)

func mustScrub(t *testing.T, s *Store, bytes int64) ScrubReport {
	t.Helper()
	r, err := s.Scrub(t.Context(), bytes)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func saveAndReopen(t *testing.T, s *Store, fs disk.FS) *Store {
	t.Helper()
	if err := errors.Join(s.SaveScrubState(), s.Close()); err != nil {
		t.Fatal(err)
	}
	return mustOpen(t, smallConfig(fs))
}

func TestScrubResumesAfterRestart(t *testing.T) {
	fs, blocks := filled(t, true)
	if err := fs.Corrupt("/store/seg-00000001", blockAt(9)+sector+1, 1, rand.New(rand.NewPCG(1, 1))); err != nil {
		t.Fatal(err)
	}
	s := mustOpen(t, smallConfig(fs))
	for i := range blocks {
		if r := mustScrub(t, s, 1); len(r.Bad) != i/9 {
			t.Fatalf("block %d: %+v", i, r)
		}
		s = saveAndReopen(t, s, fs)
	}
	if s.DamagedBlocks() != 1 {
		t.Errorf("%d damaged blocks after a restart", s.DamagedBlocks())
	}
	chunktest.MustPut(t, s, blocks[9])
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if mustOpen(t, smallConfig(fs)).DamagedBlocks() != 0 {
		t.Error("a block that was replaced after the last save is reported as damaged")
	}
}

func TestScrubCompletesUnderSteadyWrites(t *testing.T) {
	fs, blocks := filled(t, true)
	s := mustOpen(t, smallConfig(fs))
	for i := uint64(0); !mustScrub(t, s, 1).Wrapped; i++ {
		if i > uint64(len(blocks)) {
			t.Fatal("the scrub follows new segments instead of returning to the old ones")
		}
		chunktest.MustPut(t, s, chunktest.Block(100+i, 3000))
		s = saveAndReopen(t, s, fs) // seals the segment
	}
}

func TestBadScrubStateIsIgnored(t *testing.T) {
	for _, content := range []string{"", `{"segment": 1, "entry": -1}`, `{"segment": 99, "entry": 99, "last": 99, "damaged": [{"file": 1}]}`} {
		fs, blocks := filled(t, true)
		if err := replaceFile(fs, "/store", scrubStateName, []byte(content)); err != nil {
			t.Fatal(err)
		}
		s := mustOpen(t, smallConfig(fs))
		checked := mustScrub(t, s, 1<<20).Checked + mustScrub(t, s, 1<<20).Checked
		if checked < int64(len(blocks))*3000 || s.DamagedBlocks() != 0 {
			t.Errorf("%q: checked %d bytes, %d damaged blocks", content, checked, s.DamagedBlocks())
		}
	}
}

func TestDamageIsRememberedThroughACrash(t *testing.T) {
	fs, blocks := filled(t, true)
	rng := rand.New(rand.NewPCG(1, 1))
	s := mustOpen(t, smallConfig(fs))
	for n, i := range []int{3, 7} {
		if err := fs.Corrupt("/store/seg-00000001", blockAt(i)+sector+1, 1, rng); err != nil {
			t.Fatal(err)
		}
		if err := s.Read(t.Context(), chunktest.Grant(), blocks[i].ID, 0, make([]byte, 1)); err == nil {
			t.Fatal("the damage was not found")
		}
		fs = fs.CrashClone(rng)
		if s = mustOpen(t, smallConfig(fs)); s.DamagedBlocks() != n+1 {
			t.Fatalf("%d damaged blocks after crash %d", s.DamagedBlocks(), n+1)
		}
	}
}

func TestAllDamageIsRemembered(t *testing.T) {
	const n = 5000
	fs := fakedisk.NewMem()
	s := mustOpen(t, smallConfig(fs))
	for i := range uint64(n) {
		b := chunktest.Block(i, 1)
		chunktest.MustPut(t, s, b)
		it, _ := s.find(b.ID)
		s.markUnreadable(it)
	}
	if s = saveAndReopen(t, s, fs); s.DamagedBlocks() != n {
		t.Errorf("%d of %d damaged blocks", s.DamagedBlocks(), n)
	}
}
