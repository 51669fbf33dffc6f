package engine

import (
	"fmt"
	"hash/maphash"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/disk"
	"agentdrive/internal/iobuf"
)

func benchStore(b *testing.B) *Store {
	b.Helper()
	cfg := testConfig(disk.OS{}, b.TempDir())
	cfg.SegmentBytes = defaultSegment
	s, err := Open(cfg)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := s.Close(); err != nil {
			b.Error(err)
		}
	})
	if err := s.Put(b.Context(), chunktest.Grant(), chunktest.Block(1<<40, 10)); err != nil { // the first segment
		b.Fatal(err)
	}
	return s
}

// BenchmarkPut measures durable puts on the real disk.
func BenchmarkPut(b *testing.B) {
	for _, size := range []int{4 << 10, 1 << 20} {
		for _, writers := range []int{1, 16} {
			b.Run(fmt.Sprintf("%dKiB/%dwriters", size>>10, writers), func(b *testing.B) {
				s := benchStore(b)
				blk := chunktest.Block(1, size)
				var n atomic.Uint64
				b.SetBytes(int64(size))
				b.SetParallelism(writers)
				b.ResetTimer()
				put := func() error {
					c := blk
					k := n.Add(1)
					c.ID = chunk.BlockID{1, byte(k >> 24), byte(k >> 16), byte(k >> 8), byte(k)}
					return s.Put(b.Context(), chunktest.Grant(), c)
				}
				if writers == 1 {
					for b.Loop() {
						if err := put(); err != nil {
							b.Fatal(err)
						}
					}
					return
				}
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						if err := put(); err != nil {
							b.Error(err)
							return
						}
					}
				})
			})
		}
	}
}

// reportProcessorTime adds the process's processor time for each byte, from now to the call of its result.
func reportProcessorTime(b *testing.B, bytes int) (stop func()) {
	used := func() int64 {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return u.Utime.Nano() + u.Stime.Nano()
	}
	b.SetBytes(int64(bytes))
	before := used()
	return func() { b.ReportMetric(float64(used()-before)/float64(b.N)/float64(bytes), "cpu-ns/B") }
}

// BenchmarkGet measures verified reads of text, from the page cache and from the disk.
func BenchmarkGet(b *testing.B) {
	for _, form := range []string{"plain", "compressed"} {
		s := benchStore(b)
		blk := textBlock(1, chunk.MaxBlock)
		if err := s.Put(b.Context(), chunktest.Grant(), blk); err != nil {
			b.Fatal(err)
		}
		for it, _ := s.find(blk.ID); form == "compressed" && it.sectors == 0; it, _ = s.find(blk.ID) {
			s.CompressUpTo(s.LogEnd(), nil)
			time.Sleep(10 * time.Millisecond)
		}
		for _, size := range []int{4 << 10, 1 << 20} {
			for _, from := range []string{"cache", "disk"} {
				b.Run(fmt.Sprintf("%s/%dKiB/%s", form, size>>10, from), func(b *testing.B) {
					defer reportProcessorTime(b, size)()
					dst := iobuf.Get(size)
					defer dst.Free()
					for b.Loop() {
						if from == "disk" {
							rangeSeed = maphash.MakeSeed() // no read counts as repeated
						}
						if err := s.Read(b.Context(), chunktest.Grant(), blk.ID, 128<<10, dst.Bytes); err != nil {
							b.Fatal(err)
						}
					}
				})
			}
		}
	}
}

// BenchmarkCompress measures the background work for a block, except for writing its copy.
func BenchmarkCompress(b *testing.B) {
	s := benchStore(b)
	for name, blk := range map[string]chunk.Block{"text": textBlock(1, chunk.MaxBlock), "random": chunktest.Block(2, chunk.MaxBlock)} {
		if err := s.Put(b.Context(), chunktest.Grant(), blk); err != nil {
			b.Fatal(err)
		}
		b.Run(name, func(b *testing.B) {
			defer reportProcessorTime(b, len(blk.Data))()
			it, g, err := s.pin("bench", blk.ID)
			if err != nil {
				b.Fatal(err)
			}
			defer s.unpin(g)
			for b.Loop() {
				compressed, _, err := s.compressBlock(g, it)
				compressed.buffer.Free()
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
