//go:build linux

package kernel

import (
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// blockedScanner returns a scanner that waits for another daemon, and a function that ends that daemon's scan.
func blockedScanner(t *testing.T) (s *workDirScanner, unlock func()) {
	s = &workDirScanner{lockFile: t.TempDir()}
	s.pass = func() map[string][]*workDir { return map[string][]*workDir{"0:1": make([]*workDir, s.begun.Load())} }
	other, err := os.Open(s.lockFile)
	if err == nil {
		err = unix.Flock(int(other.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { other.Close() })
	return s, func() { _ = unix.Flock(int(other.Fd()), unix.LOCK_UN) }
}

// scanNumber tells which scan of a blockedScanner gave a result.
func scanNumber(scan workDirScan) int { return len(scan.byDevice["0:1"]) }

func TestMountsWaitForTheLockAndShareOneScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, unlock := blockedScanner(t)
		if n := scanNumber(s.scan()); n != 1 {
			t.Fatalf("a caller that cannot wait got scan %d, want 1", n)
		}
		var mounts sync.WaitGroup
		for range 100 {
			mounts.Go(func() {
				if n := scanNumber(s.scanWithHostLock(nil)); n != 2 {
					t.Errorf("a mount got scan %d, want 2", n)
				}
			})
		}
		synctest.Wait()
		if n := s.begun.Load(); n != 1 {
			t.Errorf("%d scans began during another daemon's scan", n-1)
		}
		unlock()
		mounts.Wait()
		if n := scanNumber(s.scan()); n != 3 {
			t.Errorf("a later caller got scan %d, want 3", n)
		}
	})
}

func TestStoppedDaemonOnlyDelaysScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := blockedScanner(t)
		ended := make(chan struct{})
		close(ended)
		if n := scanNumber(s.scanWithHostLock(ended)); n != 0 {
			t.Errorf("a mount that has ended got scan %d", n)
		}
		start := time.Now()
		if n := scanNumber(s.scanWithHostLock(nil)); n != 1 || time.Since(start) > 41*time.Second {
			t.Errorf("got scan %d after %v, want scan 1 within 41 s", n, time.Since(start))
		}
	})
}
