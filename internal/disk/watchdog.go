package disk

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// HangTime is how long a write may take before its disk counts as hung.
	HangTime = 4 * time.Second

	watchInterval = 100 * time.Millisecond
	probeInterval = time.Second
)

// Watchdog notices a disk that neither completes nor fails writes. It counts its own checks instead
// of reading a clock, so a process that was paused does not blame its disk.
//
// Safe for concurrent use. A nil Watchdog watches nothing.
type Watchdog struct {
	hung atomic.Bool

	mu       sync.Mutex    // guards the fields below; never held during I/O
	checks   int64         // so far
	inFlight map[int64]int // writes, by the value of checks at their start
	active   bool          // a write has ended since the last probe
}

// Begin reports the start of a write. The caller calls end when the write returns.
func (w *Watchdog) Begin() (end func()) {
	if w == nil {
		return func() {}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inFlight == nil {
		w.inFlight = map[int64]int{}
	}
	began := w.checks
	w.inFlight[began]++
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.inFlight[began]--; w.inFlight[began] == 0 {
			delete(w.inFlight, began)
		}
		w.active = true
	}
}

// Hung reports whether a write has been in flight for HangTime.
func (w *Watchdog) Hung() bool { return w != nil && w.hung.Load() }

// Run keeps Hung up to date until ctx ends, and logs its changes. While nothing else
// is written, it writes to the filesystem of dir itself. It does not wait for such a write to end.
func (w *Watchdog) Run(ctx context.Context, dir string, log *slog.Logger) {
	go w.probe(ctx, dir)
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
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
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checks++
	for began := range w.inFlight {
		hung = hung || w.checks-began >= int64(HangTime/watchInterval)
	}
	return hung
}

// takeActivity reports whether a write has ended since the last call.
func (w *Watchdog) takeActivity() (active bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	active, w.active = w.active, false
	return active
}

// probe ignores errors: a disk that fails does not hang, and its real writes report that.
func (w *Watchdog) probe(ctx context.Context, dir string) {
	var f *os.File
	for {
		select {
		case <-time.After(probeInterval):
		case <-ctx.Done():
			_ = f.Close()
			return
		}
		if w.takeActivity() {
			continue
		}
		end := w.Begin()
		if f == nil {
			f, _ = createUnnamed(dir)
		}
		if _, err := f.WriteAt([]byte{0}, 0); err == nil {
			_ = unix.Fdatasync(int(f.Fd()))
		}
		end()
		w.takeActivity()
	}
}

func createUnnamed(dir string) (*os.File, error) {
	f, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE, 0o600)
	if !errors.Is(err, errors.ErrUnsupported) {
		return f, err
	}
	if f, err = os.CreateTemp(dir, ".probe-"); err != nil {
		return nil, err
	}
	return f, os.Remove(f.Name())
}
