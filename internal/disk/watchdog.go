package disk

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/sys"
)

const (
	// HangTime is how long a read or write may take before its disk counts as hung.
	HangTime = 4 * time.Second

	watchInterval = 250 * time.Millisecond
	probeInterval = time.Second
)

// Watchdog notices a disk that neither completes nor fails I/O. It counts its own checks instead
// of reading a clock, so a process that was paused does not blame its disk.
//
// Safe for concurrent use. A nil Watchdog watches nothing.
type Watchdog struct {
	hung   atomic.Bool
	active atomic.Bool            // a write has ended since the last probe
	newest atomic.Pointer[Cohort] // nil if nothing has begun since the last check

	checks  int64     // so far; owned by Run
	cohorts []*Cohort // oldest first; owned by Run
}

// Cohort counts the reads and writes in flight that began between the same two checks.
type Cohort struct {
	inFlight atomic.Int64
	overdue  int64 // the number of the check from which they count as hung
}

// BeginRead reports the start of a read. The caller calls End when the read returns. It takes no lock.
func (w *Watchdog) BeginRead() *Cohort {
	for w != nil {
		if c := w.newest.Load(); c != nil {
			c.inFlight.Add(1)
			return c
		}
		w.newest.CompareAndSwap(nil, new(Cohort))
	}
	return nil
}

// End reports the end of a read.
func (c *Cohort) End() {
	if c != nil {
		c.inFlight.Add(-1)
	}
}

// Begin reports the start of a write. The caller calls end when the write returns.
func (w *Watchdog) Begin() (end func()) {
	if w == nil {
		return func() {}
	}
	c := w.BeginRead()
	return func() {
		c.End()
		w.active.Store(true)
	}
}

// Hung reports whether a read or write has been in flight for HangTime.
func (w *Watchdog) Hung() bool { return w != nil && w.hung.Load() }

// Run keeps Hung up to date until ctx ends, and logs its changes. While nothing else
// is written, it writes to the filesystem of dir itself. It does not wait for such a write to end.
func (w *Watchdog) Run(ctx context.Context, dir string, log *slog.Logger) {
	go w.probe(ctx, dir)
	for {
		select {
		case <-time.After(clock.UntilTick(time.Now(), watchInterval)):
		case <-ctx.Done():
			return
		}
		switch hung := w.check(); {
		case w.hung.Swap(hung) == hung:
		case hung:
			log.Error("the disk does not complete writes", "dir", dir, "hint", "check the disk and the kernel's log; the server resumes by itself")
		default:
			log.Info("the disk completes writes again", "dir", dir)
		}
	}
}

func (w *Watchdog) check() (hung bool) {
	if c := w.newest.Swap(nil); c != nil {
		c.overdue = w.checks + int64(HangTime/watchInterval)
		w.cohorts = append(w.cohorts, c)
	}
	w.checks++
	w.cohorts = slices.DeleteFunc(w.cohorts, func(c *Cohort) bool { return c.overdue <= w.checks && c.inFlight.Load() == 0 })
	return len(w.cohorts) > 0 && w.cohorts[0].overdue <= w.checks
}

// probe ignores errors: a disk that fails does not hang, and its real writes report that.
func (w *Watchdog) probe(ctx context.Context, dir string) {
	var f *os.File
	for {
		select {
		case <-time.After(clock.UntilTick(time.Now(), probeInterval)):
		case <-ctx.Done():
			_ = f.Close()
			return
		}
		if w.active.Swap(false) {
			continue
		}
		end := w.Begin()
		if f == nil {
			f, _ = createUnnamed(dir)
		}
		if _, err := f.WriteAt([]byte{0}, 0); err == nil {
			_ = sys.Fdatasync(int(f.Fd()))
		}
		end()
		w.active.Store(false)
	}
}

func createUnnamed(dir string) (*os.File, error) {
	f, err := os.OpenFile(dir, os.O_WRONLY|sys.OTmpfile, 0o600)
	if !errors.Is(err, errors.ErrUnsupported) {
		return f, err
	}
	if f, err = os.CreateTemp(dir, ".probe-"); err != nil {
		return nil, err
	}
	return f, os.Remove(f.Name())
}
