package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

func (v *testVolume) condition() (c volumes.Condition) {
	v.t.Helper()
	check(v.t, json.Unmarshal([]byte(v.do("get", "--json")), &c))
	return c
}

// awaitState also checks that status agrees, and is degraded unless the volume is good.
func (v *testVolume) awaitState(want volumes.State, why string) {
	v.t.Helper()
	v.c.Eventually(fmt.Sprintf("volume is %s: %s", want, why), func() bool {
		c := v.condition()
		return c.State == want && strings.Contains(c.Why, why)
	})
	status := v.c.Run(append([]string{"status"}, v.flags...)...)
	listed := v.c.Do(append([]string{"volume", "list"}, v.flags...)...)
	if why == "" && strings.Contains(status.Stdout, "volume default/"+v.name) {
		v.t.Errorf("the volume is %s: %v", want, status)
	}
	if why != "" && (status.Code != 7 || !strings.Contains(status.Stdout, why) || !strings.Contains(listed, strings.ToUpper(string(want)))) {
		v.t.Errorf("the volume is %s: %v\n%s", want, status, listed)
	}
}

func volumeHealth(t *testing.T, v *testVolume) {
	remote := v.elsewhere()
	everywhere := func(want volumes.State, why string) {
		t.Helper()
		v.awaitState(want, why)
		remote.awaitState(want, why)
	}
	a := v.attach(v.dir)
	everywhere(volumes.Attached, "")
	write(t, "/sys/fs/ext4/"+filepath.Base(a.Device)+"/trigger_fs_error", "test")
	everywhere(volumes.Failed, "ext4 has")
	v.fails("has failed", "attach", v.dir)
	v.do("detach", "--force")
	everywhere(volumes.Detached, "")

	v.c.KillWithHolder(v.attach(v.dir).Pid)
	v.awaitState(volumes.Failed, "daemon has died")
	v.attach(v.dir)
	remote.attach(remote.dir, "--steal")
	v.c.Eventually("status on the fenced host", func() bool { return strings.Contains(v.c.Run("status").Stdout, "taken over") })
	v.do("detach", "--force")
	everywhere(volumes.Attached, "")
}

// wantKeyless checks how the daemon that holds a lock was started.
func wantKeyless(t *testing.T, lock string) {
	t.Helper()
	pid, _, err := lockfile.Held(lock)
	check(t, err)
	started := read(t, fmt.Sprint("/proc/", pid, "/cmdline")) + read(t, fmt.Sprint("/proc/", pid, "/environ"))
	if strings.Contains(started, ".key") {
		t.Errorf("the daemon knows the key file: %q", started)
	}
}

// A daemon does all its work with a token that is good for nothing else.
func volumeCredential(t *testing.T, v *testVolume) {
	ctx, files := t.Context(), v.c.Root+"/keyless/volumes/default."+v.name
	host, key := v.elsewhere(), v.c.Root+"/copy.key"
	must(t, "/", "cp", "-p", v.c.Data+"/cluster.key", key)
	host.flags[1], host.flags[5] = v.c.Root+"/keyless", key
	pid := host.attach(host.dir).Pid
	wantKeyless(t, files+".lock")
	host.store("file", "kept")
	check(t, os.Remove(key))
	host.flags[5] = v.c.Data + "/cluster.key"

	cfg := catalogConfig(t, v.c)
	token := read(t, files+".token")
	_, server, err := capability.Parse(token)
	check(t, err)
	client, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Server: server})
	check(t, err)
	defer client.Close()
	release := func(name string) error {
		call := &meta.HeldVolumeCall{Key: "volume/default/" + name, Token: token, Release: true}
		return client.Leader(ctx, 0, meta.CallHeldVolume, call, new(meta.RecordsReply))
	}
	neighbor := newVolume(t, v.c, "neighbor", "8MiB")
	device, err := os.Open(neighbor.attach("--raw").Device)
	check(t, err)
	defer device.Close()
	_, err = device.ReadAt(make([]byte, 1), 0)
	check(t, err)
	if err := release("neighbor"); !errs.Is(err, errs.Stale) {
		t.Errorf("releasing another volume: %v", err)
	}
	neighbor.awaitState(volumes.Attached, "")
	neighbor.elsewhere().attach("--raw", "--steal")
	v.c.Eventually("errors instead of cached blocks on a fenced device", func() bool {
		_, err := device.ReadAt(make([]byte, 1), 0)
		return errors.Is(err, syscall.EIO)
	})
	check(t, device.Close())

	if keepsConnections() {
		check(t, syscall.Kill(pid, syscall.SIGKILL))
		host.store("file", "kept")
		v.c.Do("reload", "--data", host.flags[1])
	}
	if r := v.run("resize", "--size", "128MiB"); r.Code != 0 && !strings.Contains(r.Stderr, "CAP_SYS_RESOURCE") {
		t.Error(r)
	}
	host.expect("file", "kept")

	v.attach(v.dir, "--steal")
	if err := release(v.name); !errs.Is(err, errs.Stale) {
		t.Errorf("releasing the volume after a steal: %v", err)
	}
	host.do("detach", "--force")
	v.store("file", "the new holder's")
}
