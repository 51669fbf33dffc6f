package scenes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// Both count in one file under a lock; no step is lost.
func TestCountUnderLock(t *testing.T) {
	s := play(t, 1)
	s.must("write", func() error { return write(s.a+"/count", "00000000") })
	const steps = 100
	s.both(func(dir string) error {
		f, err := os.OpenFile(dir+"/count", os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		for range steps {
			if err := s.timed("wait for the lock", func() error { return flock(f, syscall.LOCK_EX) }); err != nil {
				return err
			}
			b := make([]byte, 8)
			var n int
			if _, err := f.ReadAt(b, 0); err != nil {
				return err
			}
			if _, err := fmt.Sscanf(string(b), "%d", &n); err != nil {
				return err
			}
			if _, err := f.WriteAt(fmt.Appendf(nil, "%08d", n+1), 0); err != nil {
				return err
			}
			if err := flock(f, syscall.LOCK_UN); err != nil {
				return err
			}
		}
		return nil
	})
	for _, dir := range []string{s.a, s.b} {
		if err := shows(dir+"/count", fmt.Sprintf("%08d", 2*steps)); err != nil {
			t.Error(err)
		}
	}
}

// A file that is closed, and a process that ends, give their locks back: the
// other, which waits for them, gets them.
func TestLockedFileClosed(t *testing.T) {
	s := play(t, 1)
	s.must("write", func() error { return write(s.a+"/file", "") })
	for range 20 {
		f, err := os.OpenFile(s.a+"/file", os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		g, err := os.OpenFile(s.b+"/file", os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		s.must("flock", func() error { return flock(f, syscall.LOCK_EX) })
		if err := flock(g, syscall.LOCK_EX|syscall.LOCK_NB); err != syscall.EWOULDBLOCK {
			t.Fatalf("flock of a file that the other has locked: %v", err)
		}
		got := make(chan error, 1)
		go func() { got <- flock(g, syscall.LOCK_EX) }()
		s.must("close, and the other gets the lock", func() error { return errors.Join(f.Close(), <-got) })
		if err := g.Close(); err != nil {
			t.Fatal(err)
		}
	}
	// a process with a lock is killed
	cmd := exec.Command("flock", s.a+"/file", "sh", "-c", "echo locked; exec cat")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // flock and what it runs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := out.Read(make([]byte, 7)); err != nil {
		t.Fatal(err)
	}
	g, err := os.OpenFile(s.b+"/file", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	if err := flock(g, syscall.LOCK_EX|syscall.LOCK_NB); err != syscall.EWOULDBLOCK {
		t.Errorf("flock of a file that the other's process has locked: %v", err)
	}
	s.must("kill, and the other gets the lock", func() error {
		return errors.Join(syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL), flock(g, syscall.LOCK_EX))
	})
	cmd.Wait() // it was killed
}

// flock waits on, whatever signals the Go runtime sends itself.
func flock(f *os.File, how int) error {
	for {
		if err := syscall.Flock(int(f.Fd()), how); err != syscall.EINTR {
			return err
		}
	}
}

// Two mounts that each wait for the other's lock: one is told, the other goes
// on. Who dies while it waits leaves the queue, and the next one gets the lock.
func TestWaitersForLocks(t *testing.T) {
	s := play(t, 1)
	a, b, next := newHand(t), newHand(t), newHand(t)
	a.ok(order{Do: "open", Path: s.a + "/file"})
	b.ok(order{Do: "open", Path: s.b + "/file"})
	next.ok(order{Do: "open", Path: s.b + "/file"})
	a.ok(order{Do: "lock", Off: 0, N: 1})
	b.ok(order{Do: "lock", Off: 1, N: 1})

	type result struct {
		who *hand
		err error
	}
	got := make(chan result, 2)
	for h, off := range map[*hand]int64{a: 1, b: 0} {
		end := h.begin(order{Do: "lock", Off: off, N: 1})
		go func() {
			_, err := end()
			got <- result{h, err}
		}()
	}
	s.must("a circle of locks", func() error {
		told := <-got
		if told.err != syscall.EDEADLK {
			return fmt.Errorf("%v, want %v", told.err, syscall.EDEADLK)
		}
		told.who.ok(order{Do: "unlock", N: 2})
		return (<-got).err
	})
	a.ok(order{Do: "unlock", N: 2})
	b.ok(order{Do: "unlock", N: 2})

	a.ok(order{Do: "lock", N: 1})
	b.begin(order{Do: "lock", N: 1})
	s.Eventually("wait of the first", b.waits)
	end := next.begin(order{Do: "lock", N: 1})
	s.Eventually("wait of the second", next.waits)
	s.must("death of a waiter", func() error {
		if err := b.cmd.Process.Kill(); err != nil {
			return err
		}
		b.cmd.Wait() // it was killed
		return nil
	})
	a.ok(order{Do: "unlock", N: 1})
	s.must("lock after a dead waiter", func() error { _, err := end(); return err })
}
