//go:build long

package clients

import "testing"

// TestPodsUnderCgroupV2 has node2 in a QEMU guest, so it needs no host with cgroup v2 alone.
func TestPodsUnderCgroupV2(t *testing.T) {
	k, bin := newKube(t)
	if *kubeDir == "" {
		k.guestKernel = k.tools + "/standard-kernel"
		k.start(t, bin)
		defer k.hold(t)
	}
	k.install(t, bin, " -f testdata/kubernetes/cgroup-v2.yaml")
	c := k.client(t, bin)
	if got := k.onNode(t, "node2", "stat -fc %T /proc/1/root/sys/fs/cgroup"); got != "cgroup2fs" {
		t.Fatalf("node2 has %s at /sys/fs/cgroup", got)
	}

	t.Run("sandbox", func(t *testing.T) {
		do(t, c, "drive", "create", "work")
		do(t, c, "sandbox", "create", "first", "--memory", "1024", "--drive", "work=/d")
		wantOutput(t, c, "first", "cd /sys/fs/cgroup; cat memory.max cpu.max", "1073741824 100000 100000")
		wantOutput(t, c, "first", "echo own >/f; echo shared >/d/f; "+startCounting, "")
		k.awaitFrozen(t, c, "first")
		wantOutput(t, c, "first", awaitCounting, "")
		do(t, c, "sandbox", "snapshot", "first", "saved")
		wantOutput(t, c, "first", awaitCounting, "")
		k.awaitFrozen(t, c, "first")
		do(t, c, "sandbox", "delete", "first")
		do(t, c, "sandbox", "fork", "first@saved", "second")
		wantOutput(t, c, "second", "cat /f /d/f", "own shared")
		do(t, c, "sandbox", "delete", "second")
	})
	t.Run("storage", func(t *testing.T) {
		do(t, c, "sandbox", "create", "rooted", "--memory", "1024", "--storage", "32M")
		wantOutput(t, c, "rooted", "echo kept >/f; sync /f /; fallocate -l 64M /big 2>&1 | grep -o 'No space'; rm /big", "No space")
		k.sh(t, `kubectl -n ad-workloads delete pod -l agentdrive/name=rooted`)
		k.until(t, `"$1" sandbox exec rooted 'cat /f' | grep kept`, c.Bin())
		do(t, c, "sandbox", "delete", "rooted")
	})
	// A job starts no pod yet. Under emulation, one that must pull its image can miss its minute.
	t.Run("build", func(t *testing.T) {
		do(t, c, "deploy", projectDir(t, map[string]string{"Dockerfile": "FROM busybox\nRUN echo built >/f\nCMD cat /f", "blaxel.toml": "type = 'job'\nname = 'built'"}))
		k.sh(t, `curl -sf "$1/v2/built/default/job/built/tags/list" | grep '"tags":\["'`, testRegistry)
	})
}
