//go:build long

package packaging

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// systemdHost is a container with systemd, named hostN, at 10.0.0.N. Root's directory has the .deb.
type systemdHost struct {
	t         *testing.T
	n         int
	tree, dir string
	container *exec.Cmd // nil while the host is down
}

// buildDeb returns a directory that has the .deb for this machine.
func buildDeb(t *testing.T) string {
	dist := t.TempDir()
	mustRun(t, "../../..", []string{"ARCHES=" + runtime.GOARCH}, testnet.Installer("make", "package", "DIST="+dist)...)
	return dist
}

// bootHosts returns the hosts 1 to count, by their numbers.
func bootHosts(t *testing.T, dist string, count int) map[int]*systemdHost {
	need.Cgroups(t)
	mustRun(t, "../../..", nil, testnet.Installer("scripts/install", "debian-12")...)
	tree, err := filepath.Abs("../../../bin/tools/debian-12")
	if err != nil {
		t.Fatal(err)
	}
	mustRun(t, "../../..", nil, "ip", "link", "add", "hosts", "up", "type", "bridge")
	t.Cleanup(func() { exec.Command("ip", "link", "delete", "hosts").Run() })
	hosts := map[int]*systemdHost{}
	for n := 1; n <= count; n++ {
		h := &systemdHost{t: t, n: n, tree: tree, dir: t.TempDir()}
		mustRun(t, "../../..", nil, "sh", "-c", `install -D -t "$1/upper/root" "$0"/*.deb`, dist, h.dir)
		t.Cleanup(func() { h.end(syscall.SIGKILL) })
		h.boot()
		hosts[n] = h
	}
	return hosts
}

func (h *systemdHost) boot() {
	h.container = exec.Command("testdata/boot-host", h.tree, h.dir, strconv.Itoa(h.n))
	h.container.Stderr = os.Stderr
	if err := h.container.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.eventually("systemctl is-active multi-user.target")
}

// init returns the host's first process, or 0.
func (h *systemdHost) init() int {
	out, _ := exec.Command("sh", "-c", `pgrep -x systemd -P "$(cat "$0")"`, h.dir+"/nspawn.pid").Output()
	pid, _ := strconv.Atoi(strings.TrimSpace(string(out)))
	return pid
}

// powerOff is the signal that asks systemd for a shutdown.
const powerOff = syscall.Signal(38)

// end sends a signal to the host's first process, and waits until the host is down.
func (h *systemdHost) end(signal syscall.Signal) {
	if pid := h.init(); h.container != nil && pid != 0 {
		syscall.Kill(pid, signal)
		h.container.Wait()
	}
	h.container = nil
}

func (h *systemdHost) run(script string) cluster.Result {
	return cluster.Exec(h.t.Context(), "/", 10*time.Minute, nil, "nsenter", "--all", "--target", strconv.Itoa(h.init()),
		"env", "-i", "--chdir=/root", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "bash", "-ec", script)
}

// expect checks the exit code of a script, and that its output matches a regular expression.
func (h *systemdHost) expect(script string, code int, pattern string) {
	h.t.Helper()
	if r := h.run(script); r.Code != code || !regexp.MustCompile("(?s)"+pattern).MatchString(r.Stdout+r.Stderr) {
		h.t.Fatalf("host %d: want exit code %d and %q: %v\n%s", h.n, code, pattern, r, h.run("journalctl -n 40").Stdout)
	}
}

func (h *systemdHost) must(script string) {
	h.t.Helper()
	h.expect(script, 0, "")
}

func (h *systemdHost) eventually(script string) {
	h.t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); h.run(script).Code != 0; time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			h.must(script)
		}
	}
}

// refuses is expect for a command that must change nothing.
func (h *systemdHost) refuses(script string, code int, pattern string) {
	h.t.Helper()
	const state = `grep -rs '' /etc/agentdrive/*.env; ls -R /etc/systemd/system; ls /var/lib/agentdrive /srv; systemctl show -p MainPID 'agentdrive-*'`
	before := h.run(state).Stdout
	h.expect(script, code, pattern)
	if after := h.run(state).Stdout; after != before {
		h.t.Fatalf("host %d: %s changed\n%s\ninto\n%s", h.n, script, before, after)
	}
}

func (h *systemdHost) copyKeyTo(others ...int) {
	for _, n := range others {
		h.must(fmt.Sprintf("scp -p /etc/agentdrive/cluster.key 10.0.0.%d:/etc/agentdrive/", n))
	}
}
