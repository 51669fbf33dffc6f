package e2e

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

func (g *growing) stopServer(role string, id int) {
	g.t.Helper()
	pid := g.pids[fmt.Sprintf("%s-%d", role, id)]
	noError(g.t, syscall.Kill(pid, syscall.SIGTERM))
	g.c.Gone(pid)
}

// statusSays waits until status is degraded with the given text.
func (g *growing) statusSays(text string) {
	g.t.Helper()
	g.c.Eventually("status says: "+text, func() bool {
		r := g.c.Run(g.admin("status")...)
		return r.Code != 0 && strings.Contains(r.Stdout, text)
	})
}

// refusedAsEmpty runs a command until it gives up on a cluster that no chunk server has joined. A slow
// run can time out before the first answer.
func (g *growing) refusedAsEmpty(args ...string) {
	g.t.Helper()
	g.c.Eventually("a refusal that names the disks", func() bool {
		r := g.c.Run(g.admin(append(args, "--timeout", "1s")...)...)
		if r.Code != 5 {
			g.t.Fatalf("want the cluster to be unavailable: %v", r)
		}
		return strings.Contains(r.Stderr, "started without their disks")
	})
}

func writeNumbered(t *testing.T, dir string, n int) {
	t.Helper()
	name := filepath.Join(dir, fmt.Sprint(n))
	write(t, name, string(numberedContent(n)))
	must(t, "/", "sync", name)
}

// The metadata server starts once without its disk. The chunk server does not join what
// it forms, and both a running mount and new processes wait for the real cluster.
func TestMetadataOnAnEmptyDirectory(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c := g.c
	dir := c.Mount("demo", "a", g.admin()...)
	writeNumbered(t, dir, 0)

	g.stopServer(cluster.Meta, 1)
	must(t, c.Root, "mv", "metaserver1", "real")
	g.start(cluster.Meta, 1, "--copies", "1")
	g.refusedAsEmpty("drive", "create", "demo")
	late := make(chan cluster.Result, 2)
	go func() { late <- c.Run(g.admin("drive", "get", "demo", "--timeout", "5m")...) }()
	go func() { late <- c.Run(g.admin("cp", "demo:/0", "fetched", "--timeout", "5m")...) }()
	written := make(chan error, 1)
	go func() { written <- try(dir, "sh", "-c", "cp 0 copy && sync copy") }()
	c.Gone(g.pids["chunkserver-1"])
	g.refused("probably started on empty directories", g.serverArgs(cluster.Chunk, 1)...)
	g.statusSays("probably started on empty directories")
	g.refusedAsEmpty("fsck", "--repair")
	g.refusedAsEmpty("backup", t.TempDir())

	g.stopServer(cluster.Meta, 1)
	must(t, c.Root, "sh", "-c", "rm -r metaserver1 && mv real metaserver1")
	g.start(cluster.Meta, 1, "--copies", "1")
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	for range cap(late) {
		if r := <-late; r.Code != 0 {
			t.Error(r)
		}
	}
	must(t, c.Root, "cmp", "fetched", dir+"/0")
	fresh := c.Mount("demo", "b", g.admin()...)
	if err := checkNumbered(fresh, 0); err != nil {
		t.Error(err)
	}
	must(t, fresh, "cmp", "0", "copy")

	c.Do("key", "other-key")
	for _, args := range [][]string{{"status"}, {"mount", "demo", "m/c"}} {
		g.refused("another cluster's key", append(args, "--servers", g.peerList(), "--key", "other-key")...)
	}
	if out := c.Do("down"); !strings.Contains(out, "stopped the mounts; no servers run") {
		t.Errorf("down, where the servers were started by hand: %s", out)
	}
	if left := cluster.Mounts(c.Root); len(left) > 0 {
		t.Errorf("still mounted: %v", left)
	}
	g.do("status", "--wait")
}

// Two servers run on what an empty start has left behind, without the file that names
// its cluster incarnation. They must not change the third, which has the only real state.
func TestLeftoverMetadataDirectories(t *testing.T) {
	cluster.Need(t)
	g := newEmpty(t)
	c := g.c
	g.peers = []int{1, 2, 3}
	restartAfter := func(script string) {
		for _, id := range g.peers {
			if pid := g.pids[fmt.Sprint("metaserver-", id)]; pid != 0 && syscall.Kill(pid, syscall.SIGTERM) == nil {
				c.Gone(pid)
			}
		}
		must(t, c.Root, "sh", "-ec", script)
		for _, id := range g.peers {
			g.start(cluster.Meta, id, "--copies", "1")
		}
	}
	create := func(name string) {
		c.Eventually("a drive", func() bool { return c.Run(g.admin("drive", "create", name, "--if-not-exists")...).Code == 0 })
	}
	found := func(name string, chunkServer int) {
		g.start(cluster.Chunk, chunkServer)
		create(name)
		g.stopServer(cluster.Chunk, chunkServer)
	}
	restartAfter("true")
	found("real", 1)
	c.Eventually("the incarnation", func() bool { _, err := os.Stat(c.Root + "/metaserver1/FORMATION"); return err == nil })
	restartAfter("mkdir real; mv metaserver2 metaserver3 real")
	g.statusSays("waiting does not help")
	restartAfter("rm -r metaserver2 metaserver3; mv metaserver1 real")
	found("fake", 2)
	restartAfter("rm -rf metaserver1 metaserver?/FORMATION; mv real/metaserver1 .")
	c.Eventually("a refusal", func() bool {
		out, _ := exec.Command("sh", "-c", `cat "$0"/metaserver-?.log`, c.Root).Output()
		return strings.Contains(string(out), "group stops")
	})

	restartAfter("test ! -e metaserver1/group-0/state.damaged; rm -r metaserver2 metaserver3; mv real/* .")
	create("another")
	g.do("server", "lead", "metaserver-1")
	if list := g.do("drive", "list"); !strings.Contains(list, "real") || strings.Contains(list, "fake") {
		t.Errorf("drives:\n%s", list)
	}
}

// The metadata is put back to a copy that was made while a mount was writing.
func TestMetadataFromAnOlderCopy(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c := g.c
	dir := c.Mount("demo", "a", g.admin()...)
	g.restartMetaAfter(t, "cp -a metaserver1 old")
	forgotten := g.createDrive("later")
	const files = 40
	for n := range files {
		writeNumbered(t, dir, n)
	}
	c.Do("umount", dir)
	g.awaitWitness(0)
	g.awaitWitness(1)
	g.stopServer(cluster.Chunk, 1)
	g.start(cluster.Chunk, 1)

	g.restartMetaAfter(t, "mv metaserver1 current; cp -a old metaserver1")
	g.statusSays("older than the data")
	g.do("drive", "delete", "demo", "--force") // ends the session, whose sweep would delete the files
	g.refused("unrepaired", g.admin("fsck", "--repair", "--allow-mass-delete")...)
	g.refused("older than the data", g.admin("backup", t.TempDir())...)

	g.restartMetaAfter(t, "rm -r metaserver1; mv current metaserver1")
	g.do("status", "--wait")
	dir = c.Mount("demo", "b", g.admin()...)
	for n := range files {
		noError(t, checkNumbered(dir, n))
	}
	c.Do("umount", dir)

	g.restartMetaAfter(t, "rm -r metaserver1; mv old metaserver1")
	if g.createDrive("new") == forgotten {
		t.Error("the tokens of a forgotten drive open a new one")
	}
	g.statusSays("group 0 is older than the data")
	g.do("cluster", "accept-rollback")
	g.do("status", "--wait")
}

// A mount that has only read a lost file must not take a new file with its inode number for it.
func TestMountAcrossOlderMetadata(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c := g.c
	writer, reader := c.Mount("demo", "writer", g.admin()...), c.Mount("demo", "reader", g.admin()...)
	g.restartMetaAfter(t, "cp -a metaserver1 old")
	must(t, writer, "sh", "-ec", "echo lost >f; sync f")
	lost, err := os.Open(reader + "/f")
	noError(t, err)
	defer lost.Close()
	g.restartMetaAfter(t, "rm -r metaserver1; mv old metaserver1")

	for _, dir := range []string{writer, reader} {
		c.Eventually("the mount fails", func() bool { return os.Mkdir(dir+"/d", 0o755) != nil && try(dir, "ls") != nil })
	}
	fresh := c.Mount("demo", "fresh", g.admin()...)
	for n := range 4 {
		writeNumbered(t, fresh, n)
	}
	if data, err := io.ReadAll(lost); err == nil {
		t.Errorf("the handle of a lost file reads %d bytes", len(data))
	}
	lost.Close()
	// The cluster itself may be healthy, because the chunk servers can miss so short a rollback.
	if r := c.Run(g.admin("status")...); strings.Count(r.Stdout, "unmount and mount again") < 2 {
		t.Error(r)
	}
	g.refused("data was lost", "umount", writer)
	g.refused("went back to an older state", "umount", reader)
}

func (g *growing) restartMetaAfter(t *testing.T, script string) {
	g.stopServer(cluster.Meta, 1)
	must(t, g.c.Root, "sh", "-ec", script)
	g.start(cluster.Meta, 1, "--copies", "1")
}
