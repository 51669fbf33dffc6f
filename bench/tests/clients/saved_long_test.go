//go:build long

package clients

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

func TestSavedSandboxFailures(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	disk := t.TempDir()
	onDisk := func(script string) {
		if out, err := exec.Command("sh", "-ec", script, disk).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	}
	onDisk(`mkfs.ext4 -q -m 0 "$0.img" 4G; mount -o loop "$0.img" "$0"`)
	t.Cleanup(func() { onDisk(`umount -l "$0"`) })
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--standby-after", "1s"}})
	if err := os.Symlink(disk, c.Data); err != nil {
		t.Fatal(err)
	}
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	c.Do("drive", "create", "work")
	c.Do("volume", "create", "data", "--size", "16M")
	c.Do("sandbox", "create", "a", "--memory", "256", "--drive", "work=/d", "--volume", "data=/v")
	const sums = "cksum /full /d/f /v/f | xargs"
	want := strings.TrimSpace(c.Do("sandbox", "exec", "a", "date >/d/f; date >/v/f; cat /dev/urandom >/full; "+sums))
	noSnapshots := func() bool {
		return !strings.Contains(c.Do("volume", "snapshots", "data")+c.Do("drive", "snapshots", "work"), "sandbox-")
	}

	t.Log("a process waits for a lock on a drive")
	c.Do("sandbox", "exec", "a", `exec >/dev/null 2>&1 3>/d/lock; flock 3; (until [ -e /v/go ]; do sleep 0.1; done) &
		exec 3>&-; (flock /d/lock true; echo $? >/v/locked) & sleep 0.3`)
	c.Do("sandbox", "snapshot", "a", "one", "--drives")
	wantOutput(t, c, "a", "touch /v/go; until [ -s /v/locked ]; do sleep 0.1; done; cat /v/locked", "0")

	t.Log("the control plane dies")
	killWhen(t, c, "*/saving", 1, "sandbox", "fork", "a", "lost", "--drives")
	wantOutput(t, c, "a", sums, want)
	killWhen(t, c, "*/record.json", 2, "sandbox", "fork", "a@one", "b")
	wantOutput(t, c, "b", sums, want)
	c.Do("sandbox", "delete", "b")
	c.Do("sandbox", "exec", "a", "rm /full /d/f /v/f")
	killWhen(t, c, "*-2", 1, "sandbox", "restore", "a@one")
	wantOutput(t, c, "a", sums, want)
	c.Do("sandbox", "delete", "a@one")
	killWhen(t, c, "*/saving", 1, "sandbox", "archive", "a")
	c.Eventually("the archive", func() bool { return strings.Contains(c.Do("sandbox", "list"), "ARCHIVED") })
	c.Do("down")
	c.Up()
	c.WaitFor("healthy")
	killWhen(t, c, "*-3", 1, "sandbox", "unarchive", "a")
	wantOutput(t, c, "a", sums, want)
	c.Eventually("the end of the snapshots", noSnapshots)

	t.Log("a drive is over its quota, and the source is deleted while it is saved")
	c.Do("sandbox", "exec", "a", "head -c 2M /dev/urandom >/d/big; sync /d/big")
	c.Do("drive", "set", "work", "--max-bytes", "1M")
	c.Do("sandbox", "fork", "a", "c", "--drives")
	fork := runUntil(t, c, "*/saving", 1, "sandbox", "fork", "c", "d")
	c.Do("sandbox", "delete", "c")
	if r := <-fork; r.Code == 0 {
		wantOutput(t, c, "d", sums, want)
	} else if !strings.Contains(r.Stderr, "unmounted meanwhile") {
		t.Error(r)
	}

	t.Log("the cluster is full")
	onDisk(`fallocate -l $(($(df -m --output=avail "$0" | tail -1) - 300))M "$0/filler"`)
	var failed cluster.Result
	for failed.Code == 0 {
		failed = c.Run("sandbox", "snapshot", "a")
	}
	if !strings.Contains(failed.Stderr, "the cluster has no space") {
		t.Error(failed)
	}
	wantOutput(t, c, "a", sums, want)
	onDisk(`rm "$0/filler"`)
	c.Eventually("a snapshot", func() bool { return c.Run("sandbox", "snapshot", "a").Code == 0 })
}

// runUntil starts a command, and returns once n of the sandboxes' files match a pattern.
func runUntil(t *testing.T, c *cluster.Cluster, pattern string, n int, command ...string) <-chan cluster.Result {
	t.Helper()
	ended := make(chan cluster.Result, 1)
	go func() { ended <- c.Run(command...) }()
	for {
		if found, _ := filepath.Glob(filepath.Join(c.Data, "*", "sandboxes", pattern)); len(found) >= n {
			return ended
		}
		select {
		case r := <-ended:
			t.Fatalf("ended before %s appeared: %v", pattern, r)
		case <-time.After(time.Millisecond):
		}
	}
}

// killWhen kills the control plane after runUntil.
func killWhen(t *testing.T, c *cluster.Cluster, pattern string, n int, command ...string) {
	t.Helper()
	pid := c.Status().ControlPlane.Pid
	ended := runUntil(t, c, pattern, n, command...)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-ended
}
