package engine

import (
	"cmp"
	"math/rand/v2"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakedisk"
)

func openWithLogs(t *testing.T, fs disk.FS) *WithLogs {
	s, err := OpenLogs(mustOpen(t, smallConfig(fs)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.CloseLogs() })
	return s
}

func TestRecordsAndBlocksSurviveAPowerCut(t *testing.T) {
	fs, ctx, grant := fakedisk.NewMem(), t.Context(), chunktest.Grant()
	s := openWithLogs(t, fs)
	logs, err := s.Logs()
	if err != nil {
		t.Fatal(err)
	}
	stored := map[chunk.BlockID]chunk.Block{}
	for seed := range uint64(20) {
		b := chunktest.Block(seed+1, 5000)
		chunktest.MustPut(t, []chunk.Store{s, logs}[seed%2], b)
		stored[b.ID] = b
	}

	s = openWithLogs(t, fs.CrashClone(rand.New(rand.NewPCG(1, 0))))
	var ids []chunk.BlockID
	for after := (chunk.BlockID{}); len(ids) < len(stored); {
		page, err := s.List(ctx, grant, nil, after, 4)
		if err != nil || len(page) != 4 {
			t.Fatalf("a page of %d after %d blocks: %v", len(page), len(ids), err)
		}
		for _, b := range page {
			chunktest.WantBlock(t, s, stored[b.ID])
			ids, after = append(ids, b.ID), b.ID
		}
	}
	if err := s.Delete(ctx, grant, ids); err != nil {
		t.Fatal(err)
	}
	if left, err := s.List(ctx, grant, nil, chunk.BlockID{}, 4); err != nil || len(left) > 0 {
		t.Errorf("%d blocks are left: %v", len(left), err)
	}
}

// A store whose blocks are deleted at once goes on using the same few segments.
func TestInitializedSegmentsAreReused(t *testing.T) {
	s := mustOpen(t, smallConfig(fakedisk.NewMem()))
	used := map[*segment]bool{}
	for seed := range uint64(100) {
		b := chunktest.Block(seed+1, int(s.cfg.SegmentBytes/4))
		chunktest.MustPut(t, s, b)
		used[s.active] = true
		err := s.Delete(t.Context(), chunktest.Grant(), []chunk.BlockID{b.ID})
		for again := true; again && err == nil; {
			again, err = s.maintain(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		fresh, err := s.create() // as refill does during a burst
		if err != nil {
			t.Fatal(err)
		}
		s.giveFree(fresh)
	}
	if len(used) > 3 {
		t.Errorf("wrote to %d segments", len(used))
	}
}

func TestZeroedSegmentsTakeRecords(t *testing.T) {
	fs := fakedisk.NewMem()
	s := openWithLogs(t, fs)
	if _, err := s.Logs(); err != nil {
		t.Fatal(err)
	}
	logs, stored := s.logs.Load(), []chunk.Block{}
	for seed := range uint64(12) {
		stored = append(stored, chunktest.Block(seed+1, int(s.cfg.SegmentBytes/4)))
		chunktest.MustPut(t, logs, stored[seed])
		if err := cmp.Or(logs.refill(), logs.zeroFreeSegment()); err != nil {
			t.Fatal(err)
		}
	}
	for _, g := range logs.pool {
		if g.initialized != g.size {
			t.Errorf("%s is initialized up to %d", g.name, g.initialized)
		}
	}
	s = openWithLogs(t, fs.CrashClone(rand.New(rand.NewPCG(1, 0))))
	for _, b := range stored {
		chunktest.WantBlock(t, s, b)
	}
}

func TestDamagedLastRecordIsNotCalledAbsent(t *testing.T) {
	for name, off := range map[string]int64{"header": 100, "data": sector + 1} {
		t.Run(name, func(t *testing.T) {
			fs, rng := fakedisk.NewMem(), rand.New(rand.NewPCG(1, 0))
			logs, err := openWithLogs(t, fs).Logs()
			if err != nil {
				t.Fatal(err)
			}
			first, last, never := chunktest.Block(1, 3000), chunktest.Block(2, 3000), chunktest.Block(3, 3000)
			chunktest.MustPut(t, logs, first)
			chunktest.MustPut(t, logs, last)
			it, _ := logs.(*Store).find(last.ID)
			fs = fs.CrashClone(rng)
			if err := fs.Corrupt("/store/write-logs/"+segmentName(it.at.seg), int64(it.at.off)*sector+off, 1, rng); err != nil {
				t.Fatal(err)
			}
			for range 2 { // the first start removes the record
				s := openWithLogs(t, fs)
				chunktest.WantBlock(t, s, first)
				for id, want := range map[chunk.BlockID]errs.Kind{last.ID: errs.Corrupt, never.ID: errs.NotExist} {
					if err := s.Read(t.Context(), chunktest.Grant(), id, 0, make([]byte, 1)); !errs.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
				}
				fs = fs.CrashClone(rng)
			}
		})
	}
}
