//go:build long

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// buildWithoutResend builds a binary that takes every kernel for one before Linux 6.9.
func buildWithoutResend(t *testing.T) string {
	const source, flag = "internal/fusetransport/takeover.go", "CapResend = 1 << 39"
	dir, text := t.TempDir(), read(t, "../../../"+source)
	if !strings.Contains(text, flag) {
		t.Fatalf("%s lacks %q", source, flag)
	}
	write(t, dir+"/takeover.go", strings.Replace(text, flag, "CapResend = 0", 1))
	write(t, dir+"/overlay.json", fmt.Sprintf(`{"Replace": {%q: %q}}`, source, dir+"/takeover.go"))
	build := exec.Command("go", "build", "-overlay", dir+"/overlay.json", "-o", dir+"/agentdrive", "./cmd/agentdrive")
	build.Dir, build.Stderr = "../../..", t.Output()
	noError(t, build.Run())
	return dir + "/agentdrive"
}

// Where the connection cannot outlive its daemon, the drive is mounted again.
func TestRemount(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: buildWithoutResend(t), Nodes: 1})
	c.Do("drive", "create", "demo")
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	if r := c.Run("reload"); r.Code == 0 || !strings.Contains(r.Stderr, "open files would fail") {
		t.Errorf("reload: %v", r)
	}
	pid := pidOf(t, c, a)
	lock := lockOf(t, pid)
	file, err := os.Create(a + "/file")
	noError(t, err)
	defer file.Close()
	_, err = file.WriteString("unsynced")
	noError(t, errors.Join(err, unix.Flock(int(file.Fd()), unix.LOCK_EX), syscall.Kill(pid, syscall.SIGKILL)))
	daemonOf(c, lock, pid)
	c.Eventually("the new mount", func() bool { text, _ := os.ReadFile(a + "/file"); return string(text) == "unsynced" })
	must(t, b, "flock", "--timeout", "60", "file", "true")
	if _, err := file.WriteString("x"); !errors.Is(err, syscall.ENOTCONN) {
		t.Errorf("a write to the old mount: %v", err)
	}
}
