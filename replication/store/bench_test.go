package store

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/pace"
)

// BenchmarkCommit writes what creating files does: for each, a record that was
// read, one that was found absent, and two new ones that were not looked up.
func BenchmarkCommit(b *testing.B) {
	for _, files := range []int{1, 64} {
		b.Run(fmt.Sprint("files=", files), func(b *testing.B) {
			o := Options{Dir: b.TempDir(), Log: quiet()}
			o.Reserve = disk.NewReserve(o.Dir, WorkingSpace)
			s, err := Open(o)
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			val := make([]byte, 80)
			for index := uint64(1); b.Loop(); index++ {
				tx, err := s.Begin()
				if err != nil {
					b.Fatal(err)
				}
				for f := range files {
					for i, key := range []string{"parent", fmt.Sprint("d", index, f), fmt.Sprint("i", index, f), fmt.Sprint("e", index, f)} {
						if i < 2 {
							_, _, _ = tx.Get([]byte(key)) // Commit reports a failure
						}
						tx.Set([]byte(key), val)
					}
				}
				if err := tx.Commit(index, 1); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func processorTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for bad arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func burstKey(i int) []byte { return fmt.Appendf(nil, "%c%020d", "DEI"[i%3], i/3) }

// afterBurst returns a store that has got pairs as from a large merge, and has compacted them.
func afterBurst(b *testing.B, pairs int) *Store {
	s, err := Open(Options{Dir: b.TempDir(), Log: quiet()})
	check(b, err)
	b.Cleanup(func() { check(b, s.Close()) })
	random, val := rand.NewChaCha8([32]byte{}), make([]byte, 200)
	for first := 0; first < pairs; first += 1000 {
		began := time.Now()
		tx, err := s.Begin()
		check(b, err)
		for i := range 1000 {
			_, _ = random.Read(val[:40])
			tx.Insert(burstKey(first+i), val)
		}
		check(b, tx.Commit(uint64(first+1), 1))
		pace.Background.NoteCommit(time.Since(began))
	}
	for pairs > 0 && !s.gen.compactor.isIdle() {
		time.Sleep(spacePoll)
	}
	return s
}

func BenchmarkBurst(b *testing.B) {
	start := processorTime()
	for b.Loop() {
		b.ReportMetric(float64(afterBurst(b, 1_000_000).gen.newestTable()), "tables")
	}
	b.ReportMetric((processorTime()-start).Seconds()/float64(b.N), "cpu-s/op")
}

func BenchmarkIdle(b *testing.B) {
	afterBurst(b, 0)
	time.Sleep(time.Second) // Badger starts its compactions within that time
	start := processorTime()
	for b.Loop() {
		time.Sleep(time.Second)
	}
	b.ReportMetric(float64((processorTime()-start).Microseconds())/float64(b.N), "cpu-µs/s")
}

// BenchmarkScatteredReads reads some keys, which lie far apart, again and again.
func BenchmarkScatteredReads(b *testing.B) {
	const pairs = 300_000
	s := afterBurst(b, pairs)
	v, err := s.View()
	check(b, err)
	defer v.Release()
	order := rand.New(rand.NewPCG(1, 1)).Perm(pairs)
	for _, keys := range []int{500, 5000, pairs} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			searches, start := s.gen.searches.Load(), processorTime()
			for i := 0; b.Loop(); i++ {
				if _, ok, err := v.Get(burstKey(order[i%keys])); !ok {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(s.gen.searches.Load()-searches)/float64(b.N), "searches/op")
			b.ReportMetric(float64(processorTime()-start)/float64(b.N), "cpu-ns/op")
		})
	}
}
