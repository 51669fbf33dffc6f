package e2e

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

func TestUnits(t *testing.T) {
	units, err := filepath.Glob(unitDir + "*.service")
	if err != nil || len(units) == 0 {
		t.Fatalf("no units: %v", err)
	}
	for _, unit := range units {
		setting := func(name string) []string { return unitSetting(t, filepath.Base(unit), name) }
		for _, variable := range setting("Environment") {
			if dir, ok := strings.CutPrefix(variable, "AGENTDRIVE_DATA="); ok && !slices.Contains(setting("RequiresMountsFor"), dir) {
				t.Errorf("%s does not wait for the disk of %s", unit, dir)
			}
		}
		if slices.Contains(setting("KillMode"), "process") && !slices.Contains(setting("OOMPolicy"), "continue") {
			t.Errorf("%s stops when one of its children is killed for lack of memory", unit)
		}
	}
}

// service is a process that was started as systemd would.
type service struct {
	*exec.Cmd
	c   *cluster.Cluster
	t   *testing.T
	log string
}

func startService(t *testing.T, c *cluster.Cluster, args ...string) service {
	s := service{c: c, t: t, log: filepath.Join(t.TempDir(), "output")}
	const script = `ulimit -c "$(ulimit -Hc)"; SYSTEMD_EXEC_PID=$$ exec "$@" >"$0" 2>&1`
	s.Cmd = exec.Command("sh", slices.Concat([]string{"-c", script, s.log, binary}, args, []string{"--data", c.Data})...)
	s.Dir = t.TempDir()
	write(t, s.log, "")
	noError(t, s.Start())
	return s
}

func (s service) await(text string) {
	s.t.Helper()
	s.c.Eventually(text, func() bool { return strings.Contains(read(s.t, s.log), text) })
}

func (s service) end() syscall.WaitStatus {
	s.t.Helper()
	s.c.Gone(s.Process.Pid)
	_ = s.Wait() // the status tells
	return s.ProcessState.Sys().(syscall.WaitStatus)
}

func TestCrashEndsWithASignal(t *testing.T) {
	cluster.Need(t)
	c := cluster.New(t, cluster.Options{Bin: binary})
	s := startService(t, c, "up", "--no-controlplane")
	s.await("ready\n")
	if limits := read(t, fmt.Sprintf("/proc/%d/limits", s.Process.Pid)); !regexp.MustCompile(`core file size +[01] `).MatchString(limits) {
		t.Errorf("it may write a core file:\n%s", limits)
	}
	noError(t, s.Process.Signal(syscall.SIGSEGV))
	if status := s.end(); status.Signal() != syscall.SIGABRT || !strings.Contains(read(t, s.log), "goroutine ") {
		t.Errorf("want SIGABRT and a stack trace, got %v:\n%s", s.ProcessState, read(t, s.log))
	}
	if status := startService(t, c, "up", "--nodes", "2").end(); status.ExitStatus() != 2 {
		t.Errorf("a usage error ends with %d", status.ExitStatus())
	}
}

func TestUpKeepsWaitingAsAService(t *testing.T) {
	cluster.Need(t)
	c := cluster.New(t, cluster.Options{Bin: binary})
	wantFailure(t, c.Run("up", "--timeout", "1ns"), "timed out")
	s := startService(t, c, "up", "--no-controlplane", "--timeout", "1ms")
	s.await("still starting")
	c.WaitFor("healthy")
	noError(t, s.Process.Signal(syscall.SIGTERM))
	if s.end().ExitStatus() != 0 {
		t.Errorf("%v:\n%s", s.ProcessState, read(t, s.log))
	}
}

// changeTimes has an entry for everything in dir, which any write changes.
func changeTimes(t *testing.T, dir string) map[string]syscall.Timespec {
	times := map[string]syscall.Timespec{}
	noError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			times[path] = info.Sys().(*syscall.Stat_t).Ctim
		}
		return err
	}))
	return times
}

func TestServersLeaveALateDiskAlone(t *testing.T) {
	cluster.Need(t)
	need.Admin(t)
	mount := func(t *testing.T, disk, dir string) {
		noError(t, syscall.Mount(disk, dir, "", syscall.MS_BIND, ""))
	}
	link := func(t *testing.T, disk, dir string) {
		noError(t, os.Rename(dir, dir+".old"))
		noError(t, os.Symlink(disk, dir))
	}
	for _, test := range []struct {
		name    string
		flags   []string
		replace func(t *testing.T, disk, dir string)
	}{
		{"one node", []string{"--api=127.0.0.1:0", "--gateway=127.0.0.1:0"}, mount},
		{"three nodes", []string{"--nodes=3", "--no-controlplane"}, mount},
		{"renamed", []string{"--no-controlplane"}, link},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := cluster.New(t, cluster.Options{Bin: binary})
			up := append([]string{"up", "--timeout=5m"}, test.flags...)
			s := startService(t, c, up...)
			s.await("ready\n")
			c.Do("drive", "create", "precious")
			noError(t, s.Process.Signal(syscall.SIGTERM))
			s.end()
			disk := c.Root + "/disk"
			noError(t, os.Rename(c.Data, disk))
			before := changeTimes(t, disk)

			s = startService(t, c, up...)
			s.await("ready\n")
			c.Do("drive", "create", "stray")
			test.replace(t, disk, c.Data)
			if s.end().ExitStatus() != 1 || !strings.Contains(read(t, s.log), "is no longer the directory") {
				t.Errorf("%v:\n%s", s.ProcessState, read(t, s.log))
			}
			after := changeTimes(t, disk)
			maps.DeleteFunc(after, func(path string, at syscall.Timespec) bool { return before[path] == at })
			if len(after) > 0 {
				t.Errorf("changed on the late disk: %v", slices.Sorted(maps.Keys(after)))
			}

			s = startService(t, c, up...)
			s.await("ready\n")
			c.WaitFor("healthy")
			wantOutput(t, c.Run("drive", "list"), "precious")
			noError(t, s.Process.Signal(syscall.SIGTERM))
			s.end()
		})
	}
}

func TestStatusNamesAControlPlaneThatIsDown(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	data := c.Root + "/plane"
	pid := c.Spawn("plane", "controlplane", "--data", data, "--key", c.Data+"/cluster.key", "--servers", c.Leader().Address,
		"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")
	status := func() cluster.Result {
		return cluster.Exec(t.Context(), c.Root, time.Minute, nil, binary, "status", "--data", data)
	}
	c.Eventually("the control plane is up", func() bool {
		r := status()
		return r.Code == 0 && strings.Contains(r.Stdout, "control plane: up")
	})
	noError(t, syscall.Kill(pid, syscall.SIGKILL))
	c.Gone(pid)
	if r := status(); r.Code != 7 || !strings.Contains(r.Stdout, "  - the control plane of this host does not answer") {
		t.Error(r)
	}
}
