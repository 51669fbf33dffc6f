package kernel

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// silentFS never reports that a request waits.
type silentFS struct {
	*memFS
	entered, release chan struct{}
}

// OpenFile blocks, although a Backend must not.
func (fs silentFS) OpenFile(ino meta.Ino) bool {
	select {
	case fs.entered <- struct{}{}:
		<-fs.release
	default:
	}
	return fs.memFS.OpenFile(ino)
}

func TestSoloWorkerDoesNotHoldOthersUp(t *testing.T) {
	for _, sparing := range []bool{false, true} {
		t.Run(fmt.Sprint("sparing=", sparing), func(t *testing.T) {
			fs := silentFS{newMemFS(), make(chan struct{}, 1), make(chan struct{})}
			fs.entered <- struct{}{} // full: OpenFile does not block yet
			m := mount(t, fs, func(c *Config) { c.Sparing = sparing })
			c, path := m.conn, filepath.Join(m.Dir(), "f")
			must(t, os.WriteFile(path, nil, 0o644))
			state := func(cond func() bool) func() bool {
				return func() bool {
					c.mu.Lock()
					defer c.mu.Unlock()
					return cond()
				}
			}
			alone := state(func() bool { return c.solo.active() && c.idle+c.running == 1 })
			statUntilAlone := func() {
				for i := 0; !alone(); i++ {
					var st unix.Stat_t
					if err := unix.Lstat(fmt.Sprint(path, i), &st); err != syscall.ENOENT {
						t.Errorf("lstat: %v", err)
						return
					}
				}
			}
			opened := make(chan error)
			go func() {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				statUntilAlone()
				<-fs.entered
				fd, err := unix.Open(path, unix.O_RDONLY, 0)
				if err == nil {
					err = unix.Close(fd)
				}
				statUntilAlone()
				opened <- err
			}()
			until(t, "the only worker is blocked", state(func() bool {
				for _, req := range c.calls {
					if req.op == opOpen {
						return true
					}
				}
				return false
			}))
			must(t, os.Mkdir(filepath.Join(m.Dir(), "d"), 0o755))
			close(fs.release)
			must(t, <-opened)
			until(t, "an idle mount neither polls nor has a timer", state(func() bool { return !c.solo.armed && spinners.Load() == 0 }))
			unmount(t, m, fs.memFS)
		})
	}
}

func TestSpinGateBacksOff(t *testing.T) {
	var g spinGate
	polls := func(turns int, found bool) (n int) {
		for range turns {
			if g.enter() {
				n++
				g.leave(found)
			}
		}
		return n
	}
	if n := polls(10*maxSpinSkips, false); n > 20 {
		t.Errorf("%d polls that found nothing", n)
	}
	if n := polls(10*maxSpinSkips, true); n < 9*maxSpinSkips && maxSpinners > 0 {
		t.Errorf("only %d polls once they succeed", n)
	}
}
