package kernel

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/testing/need"
)

// TestMain lets the test binary act as an application. Page faults, signals and
// O_APPEND races need a separate process, because a process that touches a
// mapping of its own mount would wait for itself.
func TestMain(m *testing.M) {
	if name := os.Getenv("KERNEL_TEST_APP"); name != "" {
		if err := apps[name](os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	// Unlike a daemon, tests have files of their own mounts open. An isolated
	// thread that started later would flush them, and might wait for the call
	// that is waiting for it.
	if err := isolated.Run(func() error { return nil }); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// app starts this binary as an application.
func app(t *testing.T, name string, args ...string) *exec.Cmd {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, args...)
	cmd.Env = append(os.Environ(), "KERNEL_TEST_APP="+name)
	cmd.Stderr = os.Stderr
	t.Cleanup(func() {
		if cmd.Process != nil && cmd.ProcessState == nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	})
	return cmd
}

// mount mounts fs in a fresh directory; the mount is gone when the test ends,
// however it ends.
func mount(t *testing.T, fs Backend, change func(*Config)) *Mount {
	t.Helper()
	need.FUSE(t)
	cfg := Config{Dir: t.TempDir(), Spin: DefaultSpin, Logger: slog.New(slog.NewTextHandler(testLog{t}, nil))}
	if change != nil {
		change(&cfg)
	}
	m, err := New(fs, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !m.hasEnded() {
			if err := m.Abort(); err != nil {
				t.Errorf("abort: %v", err)
			}
		}
	})
	// A test that hangs in a call to the mount it serves could not even be
	// ended by the testing package: cut the connection before that.
	if deadline, ok := t.Deadline(); ok {
		w := time.AfterFunc(time.Until(deadline)*3/4, func() {
			t.Error("the test hangs: connection aborted")
			if err := m.abort(); err != nil {
				t.Error(err)
			}
		})
		t.Cleanup(func() { w.Stop() })
	}
	primePoll(t, m.Dir())
	return m
}

// primePoll teaches the kernel that FUSE_POLL is not implemented. Otherwise
// Go's runtime, adding a file of the mount to its epoll set, would block in
// that request while holding a processor that the server may need.
func primePoll(t *testing.T, dir string) {
	t.Helper()
	name := filepath.Join(dir, ".prime")
	fd, err := unix.Open(name, unix.O_CREAT|unix.O_RDWR, 0o600)
	if errors.Is(err, unix.EROFS) {
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0); err != nil {
		t.Fatal(err)
	}
	unix.Close(fd)
	if err := unix.Unlink(name); err != nil {
		t.Fatal(err)
	}
}

// testLog sends log lines to the test and fails it for errors.
type testLog struct{ t *testing.T }

func (w testLog) Write(b []byte) (int, error) {
	line := strings.TrimSpace(string(b))
	if strings.Contains(line, "level=ERROR") {
		w.t.Error(line)
	} else {
		w.t.Log(line)
	}
	return len(b), nil
}

// unmount unmounts and checks that all references were returned.
func unmount(t *testing.T, m *Mount, fs *memFS) {
	t.Helper()
	must(t, m.detach(false))
	// A mount namespace that another test created meanwhile has a copy of the mount,
	// which keeps the connection alive. Removing the mount point removes the copies.
	must(t, errors.Join(os.Remove(m.Dir()), os.Mkdir(m.Dir(), 0o755)))
	m.Wait()
	checkBalance(t, fs)
}

func checkBalance(t *testing.T, fs *memFS) {
	t.Helper()
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if len(fs.pins) > 0 || len(fs.opens) > 0 {
		t.Errorf("not returned: pins %v, open handles %v", fs.pins, fs.opens)
	}
	for _, s := range fs.badPins {
		t.Error(s)
	}
}

// apps are the programs of TestMain.
var apps = map[string]func(args []string) error{
	"append": appAppend,
	"dirty":  appDirty,
	"hog":    appHog,
	"lock":   appLock,
	"catch":  appCatch,
	"mmap":   appMmap,
}

// until polls for a condition that has no notification.
func until(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for range 20_000 {
		if cond() {
			return
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatalf("never happened: %s", what)
}
