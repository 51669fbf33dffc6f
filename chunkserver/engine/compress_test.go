package engine

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/internal/ranges"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakedisk"
)

// textBlock is chunktest.Block with data that shrinks to about a third.
func textBlock(seed uint64, n int) chunk.Block {
	b := chunktest.Block(seed, n)
	for at := 0; at < n; {
		word := b.Data[at] % 64
		at += copy(b.Data[at:], fmt.Sprintf("%x ", uint32(word)*2654435761>>(word%12)))
	}
	b.Sums = chunk.Sums(b.Data)
	return b
}

// mixedBlock has text, except in every third stride.
func mixedBlock(seed uint64, n int) chunk.Block {
	b, noise := textBlock(seed, n), chunktest.Block(seed, n)
	for at := 2 * chunk.SumStride; at < n; at += 3 * chunk.SumStride {
		copy(b.Data[at:min(at+chunk.SumStride, n)], noise.Data[at:])
	}
	b.Sums = chunk.Sums(b.Data)
	return b
}

// eitherBlock shrinks for two seeds of three.
func eitherBlock(seed uint64, n int) chunk.Block {
	if seed%3 == 0 {
		return chunktest.Block(seed, n)
	}
	return textBlock(seed, n)
}

func compressAll(t *testing.T, s *Store) {
	t.Helper()
	s.CompressUpTo(s.LogEnd(), nil)
	maintainAll(t, s)
}

func wantCompressed(t *testing.T, s *Store, want bool, blocks ...chunk.Block) {
	t.Helper()
	for _, b := range blocks {
		if it, _ := s.find(b.ID); (it.sectors != 0) != want {
			t.Fatalf("a block of %d bytes is stored as %d", len(b.Data), it.stored())
		}
		chunktest.WantBlock(t, s, b)
	}
}

func statusOf(t *testing.T, s *Store) chunk.Status {
	t.Helper()
	st, err := s.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return st
}

func manualConfig(fs disk.FS, dir string) Config {
	cfg := testConfig(fs, dir)
	cfg.manual = true
	return cfg
}

func putCompressed(t *testing.T, s *Store, blocks ...chunk.Block) []chunk.Block {
	t.Helper()
	for _, b := range blocks {
		chunktest.MustPut(t, s, b)
	}
	compressAll(t, s)
	return blocks
}

func TestCompressedBlocksLookPlain(t *testing.T) {
	for name, cfg := range map[string]Config{"mem": manualConfig(fakedisk.NewMem(), "/store"), "os": manualConfig(disk.OS{}, t.TempDir())} {
		t.Run(name, func(t *testing.T) {
			s, rng := mustOpen(t, cfg), rand.New(rand.NewPCG(1, 1))
			var blocks []chunk.Block
			var total uint64
			for i, n := range []int{3000, chunk.SumStride - 1, chunk.SumStride, chunk.SumStride + 1, 3*chunk.SumStride - 7, sampleStep + 1, chunk.MaxBlock} {
				blocks, total = append(blocks, mixedBlock(uint64(i), n)), total+uint64(n)
			}
			putCompressed(t, s, blocks...)
			for range 2 {
				wantCompressed(t, s, true, blocks...)
				for _, b := range blocks {
					wantRanges(t, s, b, rng)
					chunktest.MustPut(t, s, b)
					other := textBlock(99, len(b.Data))
					other.ID = b.ID
					chunktest.WantKind(t, s.Put(t.Context(), chunktest.Grant(), other), errs.Exist)
				}
				infos, err := s.List(t.Context(), chunktest.Grant(), &blocks[1].Owner, chunk.BlockID{}, 10)
				if err != nil || len(infos) != 2 || int(infos[0].Len+infos[1].Len) != len(blocks[1].Data)+len(blocks[4].Data) {
					t.Errorf("listed %v, %v", infos, err)
				}
				if st := statusOf(t, s); st.Live+st.Saved != total || st.Live > total*6/10 {
					t.Errorf("%d bytes have the status %+v", total, st)
				}
				s = mustOpen(t, reopenConfig(t, s))
			}
		})
	}
}

func wantRanges(t *testing.T, s *Store, b chunk.Block, rng *rand.Rand) {
	t.Helper()
	for range 30 {
		off := rng.IntN(len(b.Data))
		r := ranges.Read{ID: b.ID, Off: uint32(off), Dst: make([]byte, 1+rng.IntN(min(len(b.Data)-off, 1<<rng.IntN(20))))}
		s.ReadRanges([]*ranges.Read{&r})
		if !r.Done {
			if err := s.Read(t.Context(), chunktest.Grant(), b.ID, r.Off, r.Dst); err != nil {
				t.Fatal(err)
			}
		}
		if !bytes.HasPrefix(b.Data[off:], r.Dst) {
			t.Fatalf("%d bytes at %d of %d are wrong", len(r.Dst), off, len(b.Data))
		}
	}
}

func TestOnlyOldBlocksOfDrivesAreCompressed(t *testing.T) {
	s := mustOpen(t, smallConfig(fakedisk.NewMem()))
	old, ofVolume, young := textBlock(1, 9000), textBlock(2, 9000), textBlock(3, 9000)
	ofVolume.Owner.Drive = 77
	chunktest.MustPut(t, s, old)
	chunktest.MustPut(t, s, ofVolume)
	end := s.LogEnd()
	chunktest.MustPut(t, s, young)
	s.CompressUpTo(end, nil)
	s.CompressUpTo(LogPosition{}, nil)
	maintainAll(t, s)
	wantCompressed(t, s, false, old, ofVolume, young)
	s.CompressUpTo(end, map[uint64]bool{77: true})
	maintainAll(t, s)
	wantCompressed(t, s, true, old)
	wantCompressed(t, s, false, ofVolume, young)
}

// Blocks from before the first call are compressed, and compaction returns their space.
func TestCompressionFreesSegments(t *testing.T) {
	s := mustOpen(t, smallConfig(fakedisk.NewMem()))
	var blocks []chunk.Block
	for i := range uint64(200) {
		blocks = append(blocks, textBlock(i, 20000))
		chunktest.MustPut(t, s, blocks[i])
	}
	s = mustOpen(t, reopenConfig(t, s))
	before := len(s.segs)
	for range 2 { // compaction moves the blocks of a short segment behind the first goal
		compressAll(t, s)
	}
	wantCompressed(t, s, true, blocks...)
	if len(s.segs) > before/2 {
		t.Errorf("%d segments have become %d", before, len(s.segs))
	}
}

func TestBlocksThatDoNotShrinkAreTriedOnce(t *testing.T) {
	fs := fakedisk.NewMem()
	s := mustOpen(t, manualConfig(fs, "/store"))
	blocks := []chunk.Block{chunktest.Block(1, chunk.MaxBlock), chunktest.Block(2, sampleStep), textBlock(3, sector)}
	putCompressed(t, s, blocks...)
	wantCompressed(t, s, false, blocks...)
	if len(s.stale) != 0 {
		t.Errorf("blocks were written again: %v", s.stale)
	}
	s = mustOpen(t, reopenConfig(t, s))
	compressAll(t, s) // finishes the segment, which is sealed now
	s = mustOpen(t, reopenConfig(t, s))
	var reads atomic.Int64
	fs.SetHook(func(op fakedisk.Op, name string) error {
		if op == fakedisk.OpRead && strings.Contains(name, "seg-") {
			reads.Add(1)
		}
		return nil
	})
	compressAll(t, s)
	if reads.Load() != 0 {
		t.Errorf("%d reads after a restart", reads.Load())
	}
}

// Only a fifth of the blocks shrink, so compaction alone would free no segment.
func TestCompressionOnANearlyFullDisk(t *testing.T) {
	for _, room := range []int64{0, 1} {
		fs := fakedisk.NewMem()
		fs.SetCapacity(30*minSegment + 8192)
		s := mustOpen(t, smallConfig(fs))
		var text []chunk.Block
		for i, left := uint64(0), int64(99); left > spareSegments+room; i++ {
			b := chunktest.Block(i, 20000)
			if i%5 == 0 {
				b = textBlock(i, 20000)
				text = append(text, b)
			}
			chunktest.MustPut(t, s, b)
			left, _, _ = s.space()
		}
		before := statusOf(t, s)
		s.CompressUpTo(s.LogEnd(), nil)
		for again := true; again; {
			var err error
			if again, err = s.maintain(t.Context()); err != nil {
				t.Fatal(err)
			}
			if st := statusOf(t, s); st.Free < before.Free || st.ReadOnly {
				t.Fatalf("with room for %d segments, %+v has become %+v", room, before, st)
			}
		}
		wantCompressed(t, s, room > 0, text[:len(text)/2]...)
	}
}

// A flipped bit costs one block, whichever way it is found, and a put repairs it.
func TestDamagedCompressedRecord(t *testing.T) {
	for _, sealed := range []bool{true, false} {
		for _, off := range []int64{recFrames + 1, sector + 2, sector + 3000} {
			fs, rng := fakedisk.NewMem(), rand.New(rand.NewPCG(1, 1))
			s := mustOpen(t, manualConfig(fs, "/store"))
			blocks := putCompressed(t, s, textBlock(1, 3*chunk.SumStride), textBlock(2, 9000))
			chunktest.MustPut(t, s, chunktest.Block(3, 10)) // proves that the batch before was synced
			hit := blocks[0]
			it, _ := s.find(hit.ID)
			if sealed {
				reopenConfig(t, s)
			}
			fs = fs.CrashClone(rng)
			if err := fs.Corrupt("/store/"+segmentName(it.at.seg), it.at.offset()+off, 1, rng); err != nil {
				t.Fatal(err)
			}
			s = mustOpen(t, manualConfig(fs, "/store"))
			wantCompressed(t, s, true, blocks[1])
			if !sealed && off < sector { // without its header, the plain record is the valid one again
				wantCompressed(t, s, false, hit)
				continue
			}
			if r, err := s.Scrub(t.Context(), 1<<30); err != nil || len(r.Bad) != 1 || r.Bad[0].ID != hit.ID {
				t.Errorf("sealed %v, offset %d: the scrub gives %+v, %v", sealed, off, r, err)
			}
			for _, length := range []int{10, len(hit.Data)} {
				_, err := chunk.Get(t.Context(), s, chunktest.Grant(), hit.ID, 0, uint32(length))
				chunktest.WantKind(t, err, errs.Corrupt)
			}
			if off >= sector { // a short read needs only its own frame
				if err := s.Read(t.Context(), chunktest.Grant(), hit.ID, chunk.SumStride, make([]byte, 10)); err != nil || s.DamagedBlocks() != 1 {
					t.Errorf("the next stride gives %v, with %d damaged blocks", err, s.DamagedBlocks())
				}
			}
			chunktest.MustPut(t, s, hit)
			chunktest.WantBlock(t, mustOpen(t, reopenConfig(t, s)), hit)
		}
	}
}

func TestCompressionPassesADamagedBlock(t *testing.T) {
	fs := fakedisk.NewMem()
	s := mustOpen(t, smallConfig(fs))
	hit, next := textBlock(1, 9000), textBlock(2, 9000)
	chunktest.MustPut(t, s, hit)
	if err := fs.Corrupt("/store/seg-00000001", dataStart+sector, 1, rand.New(rand.NewPCG(1, 1))); err != nil {
		t.Fatal(err)
	}
	putCompressed(t, s, next)
	wantCompressed(t, s, true, next)
	_, err := chunk.Get(t.Context(), s, chunktest.Grant(), hit.ID, 0, 10)
	chunktest.WantKind(t, err, errs.Corrupt)
}

// The footer has version 2 only if it must, and the records can replace it.
func TestFooterOfCompressedRecords(t *testing.T) {
	for version, b := range map[byte]chunk.Block{formatVersion: chunktest.Block(1, 9000), compressedVersion: textBlock(1, 9000)} {
		fs := fakedisk.NewMem()
		s := mustOpen(t, smallConfig(fs))
		putCompressed(t, s, b)
		at := alignUp(s.LogEnd().off, page)
		cfg := reopenConfig(t, s)
		f, err := fs.OpenFile("/store/seg-00000001", os.O_RDONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		var got [1]byte
		if err := errors.Join(readFull(f, got[:], at), f.Close(), fs.Corrupt("/store/seg-00000001", at+5, 1, rand.New(rand.NewPCG(1, 1)))); err != nil || got[0] != version {
			t.Errorf("the footer has version %d, want %d: %v", got[0], version, err)
		}
		wantCompressed(t, mustOpen(t, cfg), version == compressedVersion, b)
	}
}

// TestCrashDuringCompression cuts the power at every call, with and without room to spare.
func TestCrashDuringCompression(t *testing.T) {
	for _, segments := range []int64{spareSegments + 4, 100} {
		for at, done := int64(1), false; !done; at++ {
			w := newWorld(t, uint64(at))
			w.label = fmt.Sprintf("room for %d segments, cut at call %d", segments, at)
			w.fs.SetCapacity(segments*minSegment + 64<<10)
			if err := w.open(); err != nil {
				t.Fatal(err)
			}
			for i := range uint64(8) {
				b := eitherBlock(i, 70000)
				chunktest.MustPut(t, w.s, b)
				w.blocks[b.ID], w.model[b.ID] = b, present
			}
			w.fs.SetHook((&cutter{n: at}).hook)
			w.s.CompressUpTo(w.s.LogEnd(), nil)
			var err error
			for again := true; again && err == nil; {
				again, err = w.s.maintain(t.Context())
			}
			if done = err == nil; done && statusOf(t, w.s).Saved == 0 || !done && !errors.Is(err, errPower) {
				w.fatalf("%+v, %v", statusOf(t, w.s), err)
			}
			w.crash()
			w.s = mustOpen(t, smallConfig(w.fs))
			w.check()
			compressAll(t, w.s)
			w.check()
		}
	}
}

// Frames give back their data, and other bytes in their place give an error or the same data.
func FuzzFrames(f *testing.F) {
	plain := textBlock(1, 2000).Data
	stored, _, _ := encodeFrames(nil, plain)
	f.Add(plain, stored)
	encoder, _ := frameEncoder()
	f.Add(plain, encoder.EncodeAll(make([]byte, 16<<20), nil))
	f.Fuzz(func(t *testing.T, plain, other []byte) {
		if len(plain) == 0 || len(plain) > chunk.MaxBlock {
			return
		}
		stored, frames, err := encodeFrames(nil, plain)
		got, sums := make([]byte, len(plain), len(plain)+64), chunk.Sums(plain)
		if err := errors.Join(err, decodeFrames(got, stored, frames.sizes, sums)); err != nil || !bytes.Equal(got, plain) {
			t.Fatalf("the data has changed: %v", err)
		}
		if end := frames.offset(len(sums), uint32(len(plain))); int(end) != len(stored) {
			t.Fatalf("%d bytes of frames end at %d", len(stored), end)
		}
		frames.sizes[0] = uint16(len(other))
		if err := decodeFrames(got, other, frames.sizes, sums); err == nil && crc(got) != crc(plain) || err != nil && !errs.Is(err, errs.Corrupt) {
			t.Fatalf("other frames give %v", err)
		}
		if !allZero(got[len(got):cap(got)]) {
			t.Fatal("the decoder wrote behind its output")
		}
	})
}
