package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// The test binary doubles as a daemon and as its keeper. Both work in the current directory.
func TestMain(m *testing.M) {
	var err error
	switch args := os.Args[1:]; {
	case len(args) > 0 && args[0] == keeper.Command:
		err = os.WriteFile("keeper.pid", fmt.Append(nil, os.Getpid()), 0o600)
		if err == nil {
			err = keeper.Run(args[1:], slog.Default())
		}
	case len(args) > 0 && args[0] == "daemon":
		err = runDaemon()
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// report is the daemon's answer to the operation "report".
type report struct {
	Pid    int
	Starts int // counted in a kept value
	Scopes []string
}

// runDaemon fails before it is ready if the file "fail" exists, and hangs there if "hang" does.
// Its state requires the feature that the file "feature" names.
func runDaemon() error {
	fmt.Println("daemon started")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	link, err := keeper.Attach(ctx, os.Args[1:], slog.Default())
	if err != nil {
		return err
	}
	defer link.Close()
	scope := link.Scope("kept")
	process, err := Lock(link, "kept", func() (*lockfile.Lock, error) { return lockfile.Try("lock") })
	if err != nil {
		return err
	}
	if _, err := os.Stat("fail"); err == nil {
		return errs.E("", errs.IO, "told to fail", nil)
	}
	if _, err := os.Stat("hang"); err == nil {
		<-ctx.Done()
	}
	starts, err := keeper.Load[int](scope, "starts")
	if err != nil {
		return err
	}
	if starts == nil {
		starts = new(0)
		if err := keeper.Save(link.Scope("dropped"), "value", 1); err != nil {
			return err
		}
		link.Scope("dropped").Require("of-a-later-release")
		link.Scope("dropped").Drop("")
	}
	if err := keeper.Save(scope, "starts", *starts+1); err != nil {
		return err
	}
	if feature, err := os.ReadFile("feature"); err == nil {
		scope.Require(keeper.Feature(feature))
	}
	process.Ready()
	err = process.Listen("socket", Service{
		Handle: func(context.Context, string, json.RawMessage) (any, error) {
			return report{os.Getpid(), *starts + 1, link.Scopes()}, nil
		},
		Restart: func(_ context.Context, replace func() error) error { return replace() },
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	process.StopListening()
	return process.Unlock()
}

// service is a daemon with its keeper and its successors.
type service struct {
	*testing.T
	dir    string
	output chan string // of all processes, once all have ended
}

// startService first creates the named files.
func startService(t *testing.T, files ...string) *service {
	t.Parallel()
	s := &service{T: t, dir: t.TempDir(), output: make(chan string, 1)}
	for _, name := range files {
		s.create(name)
	}
	self, err := os.Executable()
	s.check(err)
	r, w, err := os.Pipe()
	s.check(err)
	defer w.Close()
	cmd := exec.Command(self, "daemon")
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, w, w
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	s.check(cmd.Start())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer r.Close()
		out, _ := io.ReadAll(r)
		s.output <- string(out)
	}()
	t.Cleanup(func() {
		syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the group exists until Wait
		cmd.Wait()
		<-ended
	})
	return s
}

func (s *service) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *service) path(name string) string { return filepath.Join(s.dir, name) }

func (s *service) create(name string) { s.check(os.WriteFile(s.path(name), nil, 0o600)) }

const patience = time.Minute // bounds a failure

func (s *service) eventually(what string, done func() bool) {
	s.Helper()
	for deadline := time.Now().Add(patience); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatal("timed out waiting for", what)
		}
	}
}

// daemonAfter waits until a daemon other than the process old answers.
func (s *service) daemonAfter(old int) (r report) {
	s.Helper()
	s.eventually("a daemon", func() bool {
		return ctl.Call(s.Context(), s.path("socket"), "report", nil, &r) == nil && r.Pid != old
	})
	return r
}

func (s *service) keeperAfter(old int) (pid int) {
	s.Helper()
	s.eventually("a keeper", func() bool {
		text, _ := os.ReadFile(s.path("keeper.pid"))
		pid, _ = strconv.Atoi(string(text))
		return pid != 0 && pid != old
	})
	return pid
}

func (s *service) locked() (pid int, held bool) {
	pid, held, err := lockfile.Held(s.path("lock"))
	s.check(err)
	return pid, held
}

// wantEnd waits until all processes have ended, and returns their output.
func (s *service) wantEnd(starts int) (out string) {
	s.Helper()
	select {
	case out = <-s.output:
	case <-time.After(patience):
		s.Fatal("the daemon or its keeper still runs")
	}
	if got := strings.Count(out, "daemon started"); got != starts {
		s.Errorf("%d daemons were started, want %d:\n%s", got, starts, out)
	}
	s.eventually("the release of the lock", func() bool {
		_, held := s.locked()
		return !held
	})
	return out
}

func (s *service) files() Files { return Files{Lock: s.path("lock"), Socket: s.path("socket")} }

func (s *service) restart(program string) error {
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	return s.files().Restart(ctx, program)
}

func TestKillsAreNoFailures(t *testing.T) {
	s := startService(t)
	d := s.daemonAfter(0)
	for starts := 2; starts <= keeper.MaxFailures+2; starts++ {
		s.check(syscall.Kill(d.Pid, syscall.SIGKILL))
		if _, held := s.locked(); !held {
			t.Fatal("the lock was free between two daemons")
		}
		d = s.daemonAfter(d.Pid)
		if d.Starts != starts || fmt.Sprint(d.Scopes) != "[kept]" {
			t.Fatalf("daemon %d reports %+v", starts, d)
		}
	}
	s.check(syscall.Kill(d.Pid, syscall.SIGTERM))
	s.wantEnd(keeper.MaxFailures + 2)
}

func TestNewKeeperGetsEverything(t *testing.T) {
	s := startService(t)
	first, old := s.daemonAfter(0), s.keeperAfter(0)
	s.check(syscall.Kill(old, syscall.SIGKILL))
	s.keeperAfter(old)
	s.daemonAfter(0) // it answers once it has sent its items
	s.check(syscall.Kill(first.Pid, syscall.SIGKILL))
	if d := s.daemonAfter(first.Pid); d.Starts != 2 {
		t.Errorf("the second daemon reports %+v", d)
	}
}

func TestDaemonThatNeverServedIsNotRestarted(t *testing.T) {
	startService(t, "fail").wantEnd(1)
}

func TestGivesUpAfterFailuresInARow(t *testing.T) {
	s := startService(t)
	d := s.daemonAfter(0)
	s.create("fail")
	s.check(syscall.Kill(d.Pid, syscall.SIGKILL))
	if out := s.wantEnd(1 + keeper.MaxFailures); !strings.Contains(out, "giving up") {
		t.Errorf("the log does not say why:\n%s", out)
	}
}

func TestDaemonRefusesStateThatNeedsAnUnknownFeature(t *testing.T) {
	s := startService(t)
	d := s.daemonAfter(0)
	for _, feature := range []keeper.Feature{keeper.SharedPages, "of-a-later-release"} { // the second start accepts the first
		s.check(os.WriteFile(s.path("feature"), []byte(feature), 0o600))
		s.check(syscall.Kill(d.Pid, syscall.SIGKILL))
		d = s.daemonAfter(d.Pid)
	}
	s.check(syscall.Kill(d.Pid, syscall.SIGKILL))
	if out := s.wantEnd(3 + keeper.MaxFailures); !strings.Contains(out, `the feature "of-a-later-release"`) {
		t.Errorf("the log does not name the feature:\n%s", out)
	}
}

func TestRestartFallsBackToThePreviousProgram(t *testing.T) {
	s := startService(t)
	first := s.daemonAfter(0)
	if s.restart(s.path("missing")) == nil || s.daemonAfter(0).Pid != first.Pid {
		t.Fatal("a missing program ended the daemon")
	}
	for name, text := range map[string]string{"exits": "#!/bin/sh\nexit 3\n", "truncated": "\x7fELF"} {
		s.check(os.WriteFile(s.path(name), []byte(text), 0o700))
		err := s.restart(s.path(name))
		if err == nil || !strings.Contains(err.Error(), "the previous program is serving again") {
			t.Errorf("%s: %v", name, err)
		}
	}
	self, err := os.Executable()
	s.check(err)
	s.check(exec.Command("cp", self, s.path("newer")).Run())
	s.check(s.restart(s.path("newer")))
	if d := s.daemonAfter(0); d.Starts != 4 {
		t.Errorf("after three restarts: %+v", d)
	}
}

func TestAbandonEndsOnlyAStuckTakeover(t *testing.T) {
	s := startService(t)
	d := s.daemonAfter(0)
	s.check(s.files().Abandon(t.Context()))
	if s.daemonAfter(0).Pid != d.Pid {
		t.Fatal("a serving daemon was ended")
	}
	s.create("hang")
	s.check(syscall.Kill(d.Pid, syscall.SIGKILL))
	s.eventually("the takeover", func() bool {
		pid, _ := s.locked()
		return pid != 0 && pid != d.Pid
	})
	s.check(s.files().Abandon(t.Context()))
	s.wantEnd(2)
}

func TestRestartNeedsAKeeper(t *testing.T) {
	for _, link := range []*keeper.Link{nil, {}} {
		if err := link.Restart("program"); !errs.Is(err, errs.Unsupported) || errs.HintOf(err) == "" {
			t.Errorf("got %v", err)
		}
	}
}
