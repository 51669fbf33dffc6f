package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/testing/need"
	"agentdrive/volumes"
)

const unitDir = "../../../scripts/packaging/systemd/"

// unitSetting returns all values of a setting in a unit file.
func unitSetting(t *testing.T, unit, name string) (values []string) {
	for _, m := range regexp.MustCompile(`(?m)^`+name+`=(.*)$`).FindAllStringSubmatch(read(t, unitDir+unit), -1) {
		values = append(values, strings.Fields(m[1])...)
	}
	return values
}

// TestShutdown sends the commands and signals that systemd would, in its order.
func TestShutdown(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	const hook = "agentdrive-detach@.service"
	for unit, instance := range map[string]string{"agentdrive.service": "local", "agentdrive-controlplane.service": "controlplane"} {
		if !slices.Contains(unitSetting(t, unit, "Wants"), "agentdrive-detach@"+instance+".service") ||
			!slices.Contains(unitSetting(t, unit, "Environment"), "AGENTDRIVE_DATA=/var/lib/agentdrive/"+instance) ||
			!slices.Contains(unitSetting(t, hook, "After"), unit) || unitSetting(t, unit, "ExecStop") != nil {
			t.Errorf("%s does not detach at shutdown, or does at a restart", unit)
		}
	}
	c := start(t, 1)
	stopService := func() {
		pid, _, err := lockfile.Held(c.Data + "/supervisor.lock")
		noError(t, err)
		noError(t, syscall.Kill(pid, syscall.SIGTERM))
		c.Gone(pid)
	}
	idle, busy := newVolume(t, c, "idle", "16MiB"), newVolume(t, c, "busy", "16MiB")
	daemons := []int{idle.attach(idle.dir).Pid, busy.attach(busy.dir).Pid}
	mount := c.Mount("demo", "a")

	stopService()
	c.Up()
	idle.store("restart", "still attached")
	idle.awaitState(volumes.Attached, "")

	open, err := os.Create(busy.dir + "/open")
	noError(t, err)
	defer open.Close()
	for _, dir := range []string{idle.dir, busy.dir, mount} {
		write(t, dir+"/file", "not synced")
	}
	c.Do(unitSetting(t, hook, "ExecStop")[1:]...)
	for _, pid := range daemons {
		c.Gone(pid)
	}
	if left := cluster.Mounts(c.Root); len(left) > 0 {
		t.Errorf("still mounted: %v", left)
	}
	stopService()
	open.Close()

	c.Up()
	for _, v := range []*testVolume{idle, busy} {
		v.awaitState(volumes.Detached, "")
		v.attach(v.dir)
		v.expect("file", "not synced")
	}
	if got := read(t, c.Mount("demo", "b")+"/file"); got != "not synced" {
		t.Errorf("the drive has %q", got)
	}
	c.Do("detach-all", "--data", c.Root+"/unused")

	// Without servers it must not claim success.
	stopService()
	wantFailure(t, c.Run("detach-all", "--timeout", "200ms"), "not everything was detached")
	c.Up()
}

// All threads of the writeback path are I/O flushers, or else the log says why not.
func TestIOFlusher(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	v := newVolume(t, c, "disk", "16MiB")
	daemon := v.attach(v.dir).Pid
	_, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0)
	allowed := err == nil
	if strings.Contains(read(t, c.Data+"/logs/volumes.log"), "not an I/O flusher") == allowed {
		t.Errorf("the log is wrong about the daemon, where prctl gives %v", err)
	}
	for _, pid := range []int{daemon, c.Server(cluster.Meta, 1).Pid, c.Server(cluster.Chunk, 1).Pid} {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		if len(threads) == 0 {
			t.Errorf("process %d has no threads", pid)
		}
		for _, thread := range threads {
			const localThrottle = 0x100000 // PF_LOCAL_THROTTLE
			stat := read(t, thread)
			flags, err := strconv.ParseUint(strings.Fields(stat[strings.LastIndexByte(stat, ')'):])[7], 10, 64)
			if err != nil || (flags&localThrottle != 0) != allowed {
				t.Errorf("%s has flags %#x: %v", thread, flags, err)
			}
		}
	}
}
