package scenes

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// worker keeps a mount busy from a process of its own. It counts in a file of
// its own, with fsync, looks at the count of the other worker, and makes a file
// in a directory that it has for itself, over and over. So there is always a
// lease to hand over, and work that no server knows of yet.
type worker struct {
	dir, name string
	other     *worker
	h         *hand
	safe      atomic.Int64  // what fsync returned for
	end       atomic.Bool   // asked to
	ended     chan struct{} // closed then
	err       error         // that ended the work; to be read after that

	mu      sync.Mutex    // guards what follows
	last    time.Time     // when the last call returned
	longest time.Duration // from one return to the next
}

// busy sets both mounts to work.
func (s *scene) busy() (a, b *worker) {
	s.Helper()
	a = &worker{dir: s.a, name: "of-a", h: newHand(s.T), ended: make(chan struct{})}
	b = &worker{dir: s.b, name: "of-b", h: newHand(s.T), ended: make(chan struct{})}
	a.other, b.other = b, a
	for _, w := range []*worker{a, b} {
		s.must("begin of work", func() error { return write(w.dir+"/"+w.name+"/0", "") })
		w.h.ok(order{Do: "open", Path: w.count(w.dir)})
		w.h.ok(order{Do: "write", Text: text(0)})
	}
	for _, w := range []*worker{a, b} {
		w.last = time.Now()
		go w.work()
	}
	s.Eventually("work of both", func() bool { return a.safe.Load() > 10 && b.safe.Load() > 10 || a.over() || b.over() })
	return a, b
}

func text(n int64) string { return fmt.Sprintf("%08d", n) }

func (w *worker) count(mount string) string { return mount + "/count-" + w.name }

func (w *worker) work() {
	defer close(w.ended)
	for n := int64(1); !w.end.Load() && w.err == nil; n++ {
		w.err = w.round(n)
	}
}

func (w *worker) round(n int64) error {
	if _, err := w.call(order{Do: "write", Text: text(n)}); err != nil {
		return fmt.Errorf("write %d: %w", n, err)
	}
	if _, err := w.call(order{Do: "sync"}); err != nil {
		return fmt.Errorf("fsync %d: %w", n, err)
	}
	w.safe.Store(n)
	least := w.other.safe.Load()
	got, err := w.call(order{Do: "readfile", Path: w.other.count(w.dir)})
	if err != nil {
		return fmt.Errorf("read of the other's count: %w", err)
	}
	if seen, err := strconv.ParseInt(got, 10, 64); err != nil || seen < least {
		return fmt.Errorf("stale: the other's count is %q, and was %d before", got, least)
	}
	if _, err := w.call(order{Do: "writefile", Path: fmt.Sprintf("%s/%s/%d", w.dir, w.name, n)}); err != nil {
		return fmt.Errorf("create %d: %w", n, err)
	}
	return nil
}

// call has the hand do something, and notes the time since the last answer.
func (w *worker) call(o order) (string, error) {
	text, err := w.h.do(o)
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	w.longest = max(w.longest, now.Sub(w.last))
	w.last = now
	return text, err
}

// gap gives the longest time between two answers since it was asked last.
func (w *worker) gap() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	d := w.longest
	w.longest = 0
	return d
}

func (w *worker) over() bool {
	select {
	case <-w.ended:
		return true
	default:
		return false
	}
}

// goesOn waits until workers have done some rounds from now on.
func (s *scene) goesOn(workers ...*worker) {
	s.Helper()
	for _, w := range workers {
		until := w.safe.Load() + 5
		s.Eventually("further work "+w.name, func() bool { return w.safe.Load() >= until || w.over() })
		if w.over() {
			s.Fatalf("work %s ended: %v", w.name, w.err)
		}
	}
}

// finish ends the work, which must have gone well, and wants every mount to
// show all of it.
func (s *scene) finish(workers ...*worker) {
	s.Helper()
	for _, w := range workers {
		w.end.Store(true)
		<-w.ended
		if w.err != nil {
			s.Fatalf("work %s: %v", w.name, w.err)
		}
		n := w.safe.Load()
		for _, dir := range []string{s.a, s.b, s.Mount("demo", "after-"+w.name)} {
			s.must("count at the end", func() error { return shows(w.count(dir), text(n)) })
			s.must("list at the end", func() error {
				list, err := names(dir + "/" + w.name)
				if got := len(strings.Fields(list)); err == nil && got != int(n)+1 {
					err = fmt.Errorf("%s: %d files, want %d", dir, got, n+1)
				}
				return err
			})
		}
	}
}
