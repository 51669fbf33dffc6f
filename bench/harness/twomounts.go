package harness

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// latencies holds the durations of calls in milliseconds.
type latencies []float64

func (l *latencies) time(call func() error) error {
	start := time.Now()
	err := call()
	*l = append(*l, time.Since(start).Seconds()*1000)
	return err
}

// percentile records the pth percentile of l, with the resource use of s.
func (t *trial) percentile(name string, p int, l latencies, s Sample) {
	if len(l) > 0 {
		slices.Sort(l)
		s.Value = l[(len(l)-1)*p/100]
		t.record(Metric{Name: name, Unit: "ms", LowerIsBetter: true}, s)
	}
}

// handOver lets the two mounts take turns: one changes a file or directory and
// the other must see the change. A "new" object is used for one round only, and
// a "hot" one for all rounds.
func handOver(t *trial) {
	overwrite := func(path, word string) error {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
		if err != nil {
			return err
		}
		_, err = f.WriteString(word)
		return errors.Join(err, f.Close())
	}
	read := func(path, word string) error {
		data, err := os.ReadFile(path)
		if err == nil && string(data) != word {
			err = fmt.Errorf("stale read of %s: got %q, want %q", path, data, word)
		}
		return err
	}
	addEntry := func(path, word string) error {
		if err := os.MkdirAll(path, 0o755); err != nil {
			return err
		}
		return os.WriteFile(path+"/"+word, nil, 0o644)
	}
	findEntry := func(path, word string) error { return stat(path + "/" + word) }

	mounts := t.mounts
	for _, kind := range []struct {
		name         string
		hot          bool
		change, look func(path, word string) error
	}{
		{"new file", false, overwrite, read}, {"new directory", false, addEntry, findEntry},
		{"hot file", true, overwrite, read}, {"hot directory", true, addEntry, findEntry},
	} {
		var looks, changes latencies
		s := t.observe(t.repeat(max(t.cfg.Files/20, 1)*2, func(turn int) error {
			name, word := "/"+kind.name, fmt.Sprintf("%08d", turn)
			if !kind.hot {
				name += fmt.Sprint(turn / 2)
			}
			change := func() error { return kind.change(mounts[turn%2]+name, word) }
			var err error
			if kind.hot || turn%2 == 1 {
				err = changes.time(change)
			} else {
				err = change() // creates the object, so nothing is handed over
			}
			if err != nil {
				return err
			}
			return looks.time(func() error { return kind.look(mounts[1-turn%2]+name, word) })
		}))
		t.percentile("hand-over, "+kind.name+": read, p50", 50, looks, s)
		t.percentile("hand-over, "+kind.name+": read, p99", 99, looks, s)
		t.percentile("hand-over, "+kind.name+": write, p50", 50, changes, s)
	}
}

// concurrently calls each op in a loop of its own for the configured duration.
// It returns how often each ran, and a sample of their total rate.
func (t *trial) concurrently(loops ...func(i int) error) (counts []int, s Sample) {
	counts = make([]int, len(loops))
	// Otherwise a loop whose call has returned would wait for the Go scheduler, and that would count as latency.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU() + len(loops)))
	var total atomic.Int64
	s = t.observe(func() error {
		g, ctx := errgroup.WithContext(t.ctx)
		deadline := time.Now().Add(t.cfg.Duration)
		for j, op := range loops {
			g.Go(func() error {
				for ; counts[j] == 0 || time.Now().Before(deadline); counts[j]++ {
					if err := ctx.Err(); err != nil {
						return err
					}
					if err := op(counts[j]); err != nil {
						return err
					}
				}
				total.Add(int64(counts[j]))
				return nil
			})
		}
		return g.Wait()
	})
	s.Value = float64(total.Load()) / s.Value
	return counts, s
}

// contention measures two mounts that are busy at the same time.
func contention(t *trial) {
	churn := func(prefix string) func(int) error {
		return func(i int) error {
			name := fmt.Sprint(prefix, i)
			if err := os.WriteFile(name, nil, 0o644); err != nil {
				return err
			}
			if err := os.Rename(name, name+".new"); err != nil {
				return err
			}
			return os.Remove(name + ".new")
		}
	}
	t.do(t.command("mkdir", "shared", "log", "other"))
	_, s := t.concurrently(churn(t.dir+"/shared/a"), churn(t.mounts[1]+"/shared/b"))
	t.record(ops("create + rename + unlink, two mounts in one directory"), s)

	t.do(func() error {
		log, err := os.OpenFile(t.path("log/log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			return err
		}
		var other latencies
		counts, s := t.concurrently(
			func(int) error {
				_, err := log.Write(page[:16])
				return err
			},
			func(i int) error {
				return other.time(func() error { return writeSynced(fmt.Sprint(t.mounts[1], "/other/", i)) })
			})
		s.Value *= float64(counts[0]) / float64(counts[0]+counts[1])
		t.record(ops("16-byte O_APPEND writes"), s)
		t.percentile("slowest create + fsync on another mount meanwhile", 100, other, s)
		return errors.Join(t.err, log.Close())
	})
}
