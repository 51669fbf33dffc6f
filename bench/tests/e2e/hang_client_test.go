package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// mountWith mounts the drive "demo" with a data directory of its own and a disk cache, and returns the daemon's process.
func (g *growing) mountWith(data, name string, credentials ...string) (pid int) {
	g.t.Helper()
	var mounted struct{ Pid int }
	args := []string{"mount", "demo", filepath.Join(g.c.Root, "m", name), "--servers", g.peerList(), "--data", data, "--cache-size", "16M", "--json"}
	noError(g.t, json.Unmarshal([]byte(g.c.Do(append(args, credentials...)...)), &mounted))
	return mounted.Pid
}

// mountPair makes the mounts "a", with the key, and "b", with only a token. All their files are in data.
func (g *growing) mountPair(data string) (pids map[string]int) {
	g.t.Helper()
	key, token := data+"/a.key", data+"/b.token"
	secret, err := os.ReadFile(g.key)
	noError(g.t, errors.Join(err, os.WriteFile(key, secret, 0o600)))
	noError(g.t, os.WriteFile(token, []byte(g.do("token", "create", "demo", "--expires", "24h")), 0o600))
	return map[string]int{"a": g.mountWith(data, "a", "--key", key), "b": g.mountWith(data, "b", "--token-file", token)}
}

// whileHung runs steps, which must end by themselves, and then ends the hang. A process that waits for
// a hung disk cannot be killed, so a failure also ends the hang.
func whileHung(t *testing.T, end, steps func()) {
	defer end()
	defer time.AfterFunc(80*time.Second, func() {
		t.Error("the steps wait for the hung disk")
		end()
	}).Stop()
	steps()
}

// suspend stops a process.
func suspend(t *testing.T, pid int) (resume func()) {
	noError(t, syscall.Kill(pid, syscall.SIGSTOP))
	return sync.OnceFunc(func() { noError(t, syscall.Kill(pid, syscall.SIGCONT)) })
}

func TestMountsOutliveTheirDisk(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fsfreeze")
	need.Loop(t)
	g := newGrowing(t)
	c := g.c
	a, b := c.Root+"/m/a", c.Root+"/m/b"
	must(t, c.Root, "dd", "if=/dev/urandom", "of=content", "bs=1M", "count=2")
	g.do("cp", c.Root+"/content", "demo:/file")

	// The disk is an image on a drive, so it completes no reads while that drive's daemon is stopped.
	store, storePid := g.guest("store")
	data := c.Root + "/disk"
	must(t, store, "sh", "-ec", `mkdir "$0"; mkfs.ext4 -q -m 0 image 64M; mount -o loop image "$0"`, data)
	pids := g.mountPair(data)

	whileHung(t, freeze(t, data), func() {
		noError(t, syscall.Kill(pids["b"], syscall.SIGKILL)) // its keeper starts another daemon
		must(t, "/", "sh", "-ec", `cp "$0" "$1/copy"; sync "$1/copy"; cmp "$0" "$2/copy"`, c.Root+"/content", b, a)
	})

	g.do("warm", "demo:/file", "--data", data, "--cache-size", "16M")
	must(t, "/", "sh", "-ec", `sync -f "$0"; for f in "$0/cache/blocks" "$1/image"; do dd if="$f" iflag=nocache count=0; done`, data, store)
	whileHung(t, suspend(t, storePid), func() { must(t, "/", "cmp", a+"/file", c.Root+"/content") })
	for _, dir := range []string{a, b} {
		c.Do("umount", dir, "--data", data)
	}
	must(t, "/", "umount", "--lazy", data)
}
