package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// mountImage puts a new ext4 filesystem at dir.
func mountImage(t *testing.T, dir string) {
	t.Helper()
	must(t, "/", "sh", "-ec", `mkdir -p "$0"; mkfs.ext4 -q -m 0 "$0.image" 3G; mount -o loop "$0.image" "$0"; rm "$0.image"`, dir)
}

// freeze makes all writes to a filesystem hang.
func freeze(t *testing.T, dir string) (thaw func()) {
	t.Helper()
	must(t, "/", "fsfreeze", "--freeze", dir)
	thaw = sync.OnceFunc(func() { must(t, "/", "fsfreeze", "--unfreeze", dir) })
	t.Cleanup(thaw)
	return thaw
}

func TestServersWithHungDisksAreReplaced(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fsfreeze")
	need.Loop(t)
	g := newEmpty(t)
	c := g.c
	g.peers = []int{1, 2, 3}
	disk := c.Root + "/disk"
	mountImage(t, disk)
	g.start(cluster.Meta, 1, "--data", disk+"/meta")
	g.start(cluster.Chunk, 1, "--data", disk+"/chunk")
	for _, id := range g.peers[1:] {
		g.start(cluster.Meta, id)
		g.start(cluster.Chunk, id)
	}
	g.do("status", "--wait")
	g.do("drive", "create", "demo")
	dir := c.Mount("demo", "a", g.admin()...)
	for n, idle := range []bool{false, true} {
		g.do("server", "lead", "metaserver-1")
		thaw := freeze(t, disk)
		if !idle {
			must(t, dir, "dd", "if=/dev/zero", "of=during", "bs=1M", "count=1", "conv=fsync")
		}
		g.statusSays("metaserver 1 is paused: its disk does not complete writes")
		g.statusSays("chunkserver 1 is paused: the disk does not complete writes")
		for role, metric := range map[string]string{cluster.Meta: "agentdrive_meta_disk_hung", cluster.Chunk: "agentdrive_store_disk_hung"} {
			if _, text := scrape(t, "http://"+g.address(role, 1)+"/metrics", ""); valuesOf(text)[metric] != "1" {
				t.Errorf("%s is %q", metric, valuesOf(text)[metric])
			}
		}
		g.do("drive", "create", fmt.Sprint("other", n))
		writeNumbered(t, dir, n)
		thaw()
		g.do("status", "--wait")
		noError(t, checkNumbered(dir, n))
	}
	g.do("fsck")
}

// guest mounts the drive "demo" with a token alone. It returns the directory and the daemon's process.
func (g *growing) guest(name string, tokenFlags ...string) (dir string, pid int) {
	g.t.Helper()
	token, dir := filepath.Join(g.c.Root, name+".token"), filepath.Join(g.c.Root, "m", name)
	noError(g.t, os.WriteFile(token, []byte(g.do(append([]string{"token", "create", "demo"}, tokenFlags...)...)), 0o600))
	return dir, mountedPid(g.t, g.c.Do("mount", "demo", dir, "--servers", g.peerList(), "--token-file", token, "--json"))
}

// mountedPid returns the daemon's process from the output of `mount --json`.
func mountedPid(t testing.TB, output string) int {
	var mounted struct{ Pid int }
	if err := json.Unmarshal([]byte(output), &mounted); err != nil || mounted.Pid == 0 {
		t.Fatalf("no process in %s: %v", output, err)
	}
	return mounted.Pid
}

// Whatever waited for a paused mount would go on only after that mount's session had expired.
func TestPausedMountAtAChangeOfLeader(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	c := g.c
	g.createDrive("demo")
	for _, name := range []string{"a", "b"} {
		g.do("cp", g.key, "demo:/"+name+"/file")
	}
	a, _ := g.guest("a", "--path", "/a")
	hasSession := func(name string) bool { // another --data, or status would list this host's mounts too
		return strings.Contains(c.Run(g.admin("status", "--json", "--data", t.TempDir())...).Stdout, "/m/"+name+`"`)
	}
	var killed int
	for n, change := range []struct {
		name, path string // of the paused mount
		replace    func(leader int)
	}{
		{"resigned", "/", func(leader int) { g.do("server", "resign", fmt.Sprint("metaserver-", leader)) }},
		{"stopped", "/", func(leader int) {
			g.stopServer(cluster.Meta, leader)
			g.start(cluster.Meta, leader, "--join", zoneFlag(leader))
		}},
		{"killed", "/b", func(leader int) {
			killed = g.pids[fmt.Sprint("metaserver-", leader)]
			noError(t, syscall.Kill(killed, syscall.SIGKILL))
		}},
	} {
		g.do("status", "--wait")
		g.do("server", "lead", "metaserver-1")
		dir, pid := g.guest(change.name, "--path", change.path)
		noError(t, syscall.Kill(pid, syscall.SIGSTOP))
		resume := sync.OnceFunc(func() { noError(t, syscall.Kill(pid, syscall.SIGCONT)) })
		t.Cleanup(resume)
		change.replace(1)
		writeNumbered(t, a, n)
		if !hasSession(change.name) {
			t.Fatalf("the leader has %s: the write waited for the paused mount's session to end", change.name)
		}
		if killed != 0 {
			done := make(chan cluster.Result)
			go func() { done <- c.Run(g.admin("cp", g.key, "demo:/b/new")...) }()
			g.statusSays("/m/" + change.name + `" (session`)
			resume()
			if r := <-done; r.Code != 0 {
				t.Error(r)
			}
		}
		resume()
		if names, err := os.ReadDir(dir); err != nil || !slices.ContainsFunc(names, func(e os.DirEntry) bool { return e.Name() == "a" || e.Name() == "new" }) {
			t.Errorf("the resumed mount lists %v: %v", names, err)
		}
		c.Do("umount", dir)
	}
}
