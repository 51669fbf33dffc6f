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
			m := mount(t, fs, func(c *Config) { c.Sparing, c.MaxRunning = sparing, 1024 })
			c, path := m.conn, filepath.Join(m.Dir(), "f")
			must(t, os.WriteFile(path, nil, 0o644))
			state := func(cond func() bool) func() bool {
				return func() bool {
					c.mu.Lock()
					defer c.mu.Unlock()
					return cond()
				}
			}
			statUntilAlone := func() {
				for i := range 200 {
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
			unmount(t, m, fs.memFS)
		})
	}
}
