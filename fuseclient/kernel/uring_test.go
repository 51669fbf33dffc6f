package kernel

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// mountOverRings needs a parameter that would affect all mounts of the host, so it
// leaves setting it to scripts/test-io-uring.
func mountOverRings(t *testing.T, fs Backend) *Mount {
	t.Helper()
	enabled, _ := os.ReadFile("/sys/module/fuse/parameters/enable_uring")
	if !bytes.HasPrefix(enabled, []byte("Y")) {
		t.Skip("FUSE over io_uring is not enabled; run scripts/test-io-uring")
	}
	m := mount(t, fs, nil)
	if !m.conn.dev.UsesRings() {
		t.Fatal("the mount does not use io_uring")
	}
	return m
}

func TestRingsCarryLargeRequests(t *testing.T) {
	fs := newMemFS()
	m := mountOverRings(t, fs)
	path, data := filepath.Join(m.Dir(), "f"), bytes.Repeat([]byte("0123456789abcde"), 300_000)
	must(t, os.WriteFile(path, data, 0o644))
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read %d of %d bytes, or wrong ones: %v", len(got), len(data), err)
	}
	unmount(t, m, fs)
}

// Requests that find a queue without a free entry wait in the kernel. They must
// arrive although no earlier request is ever answered. That takes a regular file which
// the kernel knows.
func TestRingsGrowForABurst(t *testing.T) {
	const burst = 50
	fs := newMemFS()
	m := mountOverRings(t, fs)
	dir := filepath.Join(m.Dir(), "d")
	must(t, os.Mkdir(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(m.Dir(), "f"), nil, 0o644))
	hangNames(fs)
	var wg sync.WaitGroup
	for i := range burst {
		wg.Go(func() {
			runtime.LockOSThread() // the thread ends with its affinity
			var first unix.CPUSet
			first.Set(0)
			if err := unix.SchedSetaffinity(0, &first); err != nil {
				t.Error(err)
			}
			var st unix.Stat_t
			if err := unix.Lstat(filepath.Join(dir, fmt.Sprint("hang", i)), &st); err != syscall.ENOENT {
				t.Errorf("lstat: %v", err)
			}
		})
	}
	for range burst {
		<-fs.held
	}
	fs.releaseHeld()
	wg.Wait()
	unmount(t, m, fs)
}
