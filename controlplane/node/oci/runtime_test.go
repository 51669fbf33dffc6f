package oci

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func TestStartRunsTheImage(t *testing.T) {
	h := newHost(t)
	s := h.start("one")
	if s.Phase != node.Running || s.PID == 0 || s.Isolation != node.IsolationContainer {
		t.Errorf("state %+v", s)
	}
	t.Logf("weaker: %q", s.Weaker)
	for _, c := range []struct{ command, want string }{
		{"hostname", "one"},
		{"cat data/file", "from the image"},
		{"echo $FROM", "image"},
		{"id -u", "0"},
		{"mv data other && cat other/file", "from the image"},
		{"touch /tmp/x && ls -ln /tmp/x | cut -c1-10", "-rw-r--r--"},
	} {
		if got := h.exec("one", c.command); got != c.want {
			t.Errorf("%s: %q, want %q", c.command, got, c.want)
		}
	}
}

func TestImageCommand(t *testing.T) {
	h := newHost(t)
	h.start("shell")
	var list []struct{ Name string }
	h.ask("shell", http.MethodGet, "/process", nil, &list)
	if len(list) != 0 {
		t.Errorf("a shell without a terminal runs: %+v", list)
	}
	s := spec("work")
	s.Image = workImage
	if _, err := h.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	var p struct {
		Status, Stdout string
		ExitCode       int
	}
	h.ask("work", http.MethodGet, "/process/entrypoint/wait", nil, &p)
	if p.Status != "failed" || p.ExitCode != 3 || p.Stdout != "1000 1000 image /home/worker from the image\n" {
		t.Errorf("the image's command: %+v", p)
	}
	if got := h.exec("work", "id -u"); got != "0" { // it has ended; the sandbox has not
		t.Errorf("a process of the API runs as %s", got)
	}
	s = spec("chosen")
	s.Image, s.Env = workImage, []node.Env{{Name: "BL_SANDBOX_USER_ENABLED", Value: "true"}}
	if _, err := h.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	if got := h.exec("chosen", "echo $(id -u) $HOME"); got != "1000 /home/worker" {
		t.Errorf("a process of the API runs as %s", got)
	}
	s = spec("stranger")
	s.Env = []node.Env{{Name: "BL_SANDBOX_USER", Value: "stranger"}}
	if _, err := h.Start(testContext(t), s); !errs.Is(err, errs.Invalid) || !strings.Contains(err.Error(), "no user 'stranger'") {
		t.Errorf("an unknown user: %v", err)
	}
}

func TestStartTwiceIsOne(t *testing.T) {
	h := newHost(t)
	first, again := h.start("one"), h.start("one")
	if first.PID != again.PID {
		t.Errorf("%+v, then %+v", first, again)
	}
}

func TestBadSpecs(t *testing.T) {
	h := newHost(t)
	for name, c := range map[string]struct {
		change func(*node.Spec)
		want   errs.Kind
	}{
		"image":     {func(s *node.Spec) { s.Image = "no/such" }, errs.NotExist},
		"isolation": {func(s *node.Spec) { s.Isolation = node.IsolationGVisor }, errs.Unsupported},
		"id":        {func(s *node.Spec) { s.ID = "../up" }, errs.Invalid},
		"name":      {func(s *node.Spec) { s.Name = "a b" }, errs.Invalid},
		"memory":    {func(s *node.Spec) { s.MemoryMiB = 1 }, errs.Invalid},
	} {
		s := spec("bad")
		c.change(&s)
		if _, err := h.Start(testContext(t), s); !errs.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	h.leavesNothing("bad")
}

// leavesNothing looks for traces of a sandbox on the host.
func (h *host) leavesNothing(id string) {
	h.t.Helper()
	var traces []string
	for _, pattern := range []string{"/sys/fs/cgroup/*/agentdrive/" + id, "/sys/fs/cgroup/agentdrive/" + id, h.path(id), filepath.Join(h.runcRoot(), id)} {
		found, err := filepath.Glob(pattern)
		if err != nil {
			h.t.Fatal(err)
		}
		traces = append(traces, found...)
	}
	if n := slotOf(h.path(id)); n >= 0 {
		traces = append(traces, slotPath(n))
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		h.t.Fatal(err)
	}
	if strings.Contains(string(mounts), stage) {
		traces = append(traces, "mounts in "+stage)
	}
	if len(traces) > 0 {
		h.t.Errorf("left behind: %q", traces)
	}
}

func TestDeleteLeavesNothing(t *testing.T) {
	h := newHost(t)
	s := h.start("one")
	h.exec("one", "sleep 1000 >/dev/null 2>&1 & echo started")
	for range 2 { // again is no error
		if err := h.Delete(testContext(t), "one"); err != nil {
			t.Fatal(err)
		}
	}
	if born(s.PID) != "" {
		t.Error("its first process is alive")
	}
	h.leavesNothing("one")
	if _, err := h.Dial(testContext(t), "one"); !errs.Is(err, errs.NotExist) {
		t.Errorf("dial: %v", err)
	}
}

func TestSandboxesOutliveTheAgent(t *testing.T) {
	h := newHost(t)
	before := h.start("one")
	h.exec("one", "echo kept > /tmp/file")
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	h.open()
	all, err := h.List(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	if len(all) != 1 || all[0].PID != before.PID || all[0].Phase != node.Running {
		t.Errorf("listed %+v, want %+v", all, before)
	}
	if got := h.exec("one", "cat /tmp/file"); got != "kept" {
		t.Errorf("file holds %q", got)
	}
	h.start("two") // the images are mounted anew
}

func TestHalfMadeIsErased(t *testing.T) {
	h := newHost(t)
	h.start("one")
	rec, err := h.read("one")
	if err != nil {
		t.Fatal(err)
	}
	rec.Phase = node.Starting // as if the agent had died before the end
	if err := h.write(rec); err != nil {
		t.Fatal(err)
	}
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	h.open()
	h.leavesNothing("one")
}

func TestEndedSandboxIsFailed(t *testing.T) {
	h := newHost(t)
	s := h.start("one")
	p, err := os.FindProcess(s.PID)
	if err == nil {
		err = p.Kill()
	}
	if err != nil {
		t.Fatal(err)
	}
	for {
		all, err := h.List(testContext(t))
		if err != nil {
			t.Fatal(err)
		}
		if all[0].Phase == node.Failed {
			if all[0].Reason == "" {
				t.Error("no reason is told")
			}
			break
		}
		time.Sleep(time.Millisecond)
	}
	if _, err := h.Dial(testContext(t), "one"); !errs.Is(err, errs.Unavailable) {
		t.Errorf("dial: %v", err)
	}
}

// Agents of one host know nothing of each other, and do not get in each other's way.
func TestTwoAgents(t *testing.T) {
	const address = "cat /proc/net/fib_trie | sed -n 's/.*-- \\(198[0-9.]*\\)$/\\1/p' | sort -u | tail -n 1"
	a, b := newHost(t), newHost(t)
	a.start("same")
	b.start("same")
	if x, y := a.exec("same", address), b.exec("same", address); x == y || x == "" || y == "" {
		t.Errorf("addresses %q and %q", x, y)
	}
}

func TestManyAtOnce(t *testing.T) {
	const sandboxes = 20
	h := newHost(t)
	begin := time.Now()
	var all sync.WaitGroup
	for n := range sandboxes {
		all.Go(func() {
			if _, err := h.Start(testContext(t), spec(fmt.Sprintf("many-%d", n))); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	t.Logf("%d sandboxes in %v", sandboxes, time.Since(begin))
}

func TestHostSettingsDoNotLeakIn(t *testing.T) {
	h := newHost(t)
	s := spec("one")
	s.Image, s.MemoryMiB = workImage, 1<<20 // more than the kernel has CPU shares
	s.Env = []node.Env{{Name: "BL_SANDBOX_USER_ENABLED", Value: "true"}, {Name: "HOME", Value: "/chosen"}}
	defer syscall.Umask(syscall.Umask(0o077))
	if _, err := h.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	const command = "cd /sys/fs/cgroup; echo $(id -u) $HOME $(umask) $(cat /etc/hostname) $(cat memory.max memory/memory.limit_in_bytes 2>/dev/null)"
	if got, want := h.exec("one", command), "1000 /chosen 0022 one 1099511627776"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := h.exec("one", "grep ' /dev/shm ' /proc/mounts"); !strings.Contains(got, "size=536870912k") {
		t.Errorf("/dev/shm is not half of the memory: %s", got)
	}
	// Without swap accounting neither file exists.
	if got := h.exec("one", "cd /sys/fs/cgroup; cat memory.swap.max memory/memory.memsw.limit_in_bytes 2>/dev/null; true"); got != "" &&
		got != "0" && got != "1099511627776" {
		t.Errorf("the swap limit is %s", got)
	}
}

func TestDataDirectoryWithNoexec(t *testing.T) {
	h, disk := newHost(t), t.TempDir()
	if err := syscall.Mount("data", disk, "tmpfs", syscall.MS_NOEXEC|syscall.MS_NOSUID|syscall.MS_NODEV, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	program, err := os.ReadFile(h.cfg.Program)
	h.cfg.Program, h.cfg.Inside = filepath.Join(disk, "program"), filepath.Join(disk, "inside")
	if err := errors.Join(err, h.Close(), os.WriteFile(h.cfg.Program, program, 0o755), os.Mkdir(h.cfg.Inside, 0o755),
		os.WriteFile(filepath.Join(h.cfg.Inside, "script"), []byte("#!/bin/sh\necho ran\n"), 0o755)); err != nil {
		t.Fatal(err)
	}
	h.open()
	h.start("noexec")
	if got := h.exec("noexec", node.InsideDir+"/script"); got != "ran" {
		t.Errorf("a program in %s: %s", node.InsideDir, got)
	}
	if syscall.Access(h.cfg.Program, unix.X_OK) == nil {
		t.Error("the host's mount has lost its noexec")
	}
}
