package fusetransport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// maxEntries bounds the threads of a connection, and so the requests that can wait
// at once. Later ones queue in the kernel.
const maxEntries = 4096

// rings serves FUSE over io_uring. The kernel has a queue for each CPU, and gives a
// request to the most recently freed entry of the caller's CPU. Each entry has a
// thread on that CPU, so a request wakes no other CPU, and may block. A queue grows
// whenever its last entry is taken; the kernel offers no way to shrink it.
type rings struct {
	cfg     Config
	device  int
	stopFD  int // an eventfd that is readable after stop
	workers *sync.WaitGroup
	free    []atomic.Int32 // entries of each queue that have no request
	entries atomic.Int32
	kicks   atomic.Uint64
	stopped atomic.Bool
	refused atomic.Bool // the kernel has gone back to /dev/fuse

	handler  Handler       // nil if stopped before start
	released chan struct{} // closed by start or stop
	release  sync.Once
	warn     sync.Once
}

// newRings sets up the first entry of each queue, so that nothing is left to fail
// after INIT: the kernel would hold all requests back.
func newRings(device int, cfg Config, workers *sync.WaitGroup) (*rings, error) {
	cpus, err := usableCPUs()
	if err != nil {
		return nil, err
	}
	r := &rings{cfg: cfg, device: device, workers: workers, free: make([]atomic.Int32, cpus), released: make(chan struct{})}
	if r.stopFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	results := make(chan error, cpus)
	for cpu := range cpus {
		r.addEntry(cpu, results)
	}
	for range cpus {
		if failed := <-results; failed != nil {
			err = failed
		}
	}
	if err != nil {
		r.stop()
		workers.Wait()
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

// usableCPUs returns the number of queues, if this process may run on all their CPUs.
func usableCPUs() (int, error) {
	text, err := os.ReadFile("/sys/devices/system/cpu/possible")
	if err != nil {
		return 0, err
	}
	n, possible := runtime.NumCPU(), strings.TrimSpace(string(text))
	if possible != fmt.Sprintf("0-%d", n-1) && possible != "0" {
		return 0, fmt.Errorf("the process may use only %d of the CPUs %s", n, possible)
	}
	return n, nil
}

func (r *rings) start(h Handler) {
	r.release.Do(func() {
		r.handler = h
		close(r.released)
	})
}

func (r *rings) stop() {
	r.start(nil)
	r.stopped.Store(true)
	if _, err := unix.Write(r.stopFD, binary.NativeEndian.AppendUint64(nil, 1)); err != nil {
		r.cfg.Log.Error("fuse: cannot stop the io_uring workers", "err", err)
	}
}

func (r *rings) close() error { return unix.Close(r.stopFD) }

// addEntry starts an entry's thread. The first entries report their set-up to ready.
func (r *rings) addEntry(cpu int, ready chan<- error) {
	r.free[cpu].Add(1)
	r.entries.Add(1)
	r.workers.Go(func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and its affinity too
		e, err := newEntry(r, cpu)
		if ready != nil {
			ready <- err
		}
		if err == nil {
			<-r.released
			if r.handler != nil {
				err = e.serve(ready == nil)
			}
			err = errors.Join(err, e.close())
		}
		if err != nil && (e != nil || ready == nil) {
			r.free[cpu].Add(-1)
			r.cfg.Log.Error("fuse: an io_uring worker failed", "cpu", cpu, "err", err)
		}
	})
}

// taken keeps a free entry in a queue.
func (r *rings) taken(cpu int) {
	switch {
	case r.free[cpu].Add(-1) > 0:
	case r.entries.Load() < maxEntries:
		r.addEntry(cpu, nil)
	default:
		r.warn.Do(func() {
			r.cfg.Log.Warn("fuse: too many requests wait; further ones queue in the kernel", "limit", maxEntries)
		})
	}
}

// kick makes the kernel send an empty request to the calling CPU's queue. A request
// that found no free entry moves only when another one is answered, not when an entry
// is added, and all others may be waiting for it. Recent kernels do this only for a
// regular file; until one is known, nothing waits for a lock or a page either.
func (r *rings) kick() {
	const notifyRetrieve = 5
	for _, node := range r.handler.Nodes() {
		var msg [48]byte // fuse_out_header, fuse_notify_retrieve_out
		e := binary.NativeEndian
		e.PutUint32(msg[0:], uint32(len(msg)))
		e.PutUint32(msg[4:], notifyRetrieve)
		e.PutUint64(msg[16:], 1<<62+2*r.kicks.Add(1)) // above the kernel's own request numbers
		e.PutUint64(msg[24:], node)
		if _, err := unix.Write(r.device, msg[:]); err == nil {
			return
		}
	}
}
