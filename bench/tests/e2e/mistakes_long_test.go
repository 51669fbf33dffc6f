//go:build long

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// The faults of this file are an operator's mistakes. Each is undone once it has shown.

func (c *chaos) data(role string, id int) string { return c.disk(role, id) + "/data" }

func (g *growing) clusterID() string {
	var status struct{ Cluster string }
	noError(g.t, json.Unmarshal([]byte(g.c.Run(g.admin("status", "--json")...).Stdout), &status))
	return status.Cluster
}

// refusedOn starts a server on a directory that is not its own.
func (c *chaos) refusedOn(role string, id int, dir, want string, more ...string) {
	c.t.Helper()
	c.refused(want, c.serverArgs(role, id, append(more, "--data", dir)...)...)
}

// emptyMetadata starts all metadata servers without their disks. When those are back,
// one server is started once more on what it has written meanwhile.
func (c *chaos) emptyMetadata() {
	id, metas := c.clusterID(), c.members[cluster.Meta]
	var peers []string
	for _, m := range metas {
		peers = append(peers, fmt.Sprintf("%d=%s", m, c.address(cluster.Meta, m)))
		c.signal(cluster.Meta, m, syscall.SIGKILL)
	}
	wrong := c.t.TempDir()
	founder := []string{"--cluster", id, "--peers", strings.Join(peers, ",")}
	for _, m := range metas {
		c.launch(cluster.Meta, m, append(founder, "--data", fmt.Sprint(wrong, "/", m))...)
	}
	for _, chunk := range c.members[cluster.Chunk] {
		c.c.Gone(c.pid(cluster.Chunk, chunk))
	}
	c.statusSays("probably started on empty directories")
	c.refusedAsEmpty("drive", "create", "demo")
	c.refusedAsEmpty("fsck", "--repair", "--allow-mass-delete")
	for _, m := range metas {
		c.signal(cluster.Meta, m, syscall.SIGKILL)
	}
	c.each(c.restart)
	c.slowly("status", "--wait", "--timeout", "3m")

	m := c.pickOf(cluster.Meta)
	c.signal(cluster.Meta, m, syscall.SIGKILL)
	c.refusedOn(cluster.Meta, m, fmt.Sprint(wrong, "/", m, "/data"), "while the real disks were not mounted", founder...)
	c.restart(cluster.Meta, m)
	noError(c.t, os.RemoveAll(wrong))
}

func (c *chaos) swappedDirectories() {
	meta, chunk := c.pickOf(cluster.Meta), c.pickOf(cluster.Chunk)
	other := c.members[cluster.Chunk][(slices.Index(c.members[cluster.Chunk], chunk)+1)%4]
	c.signal(cluster.Meta, meta, syscall.SIGKILL)
	c.signal(cluster.Chunk, chunk, syscall.SIGKILL)
	c.refusedOn(cluster.Meta, meta, c.data(cluster.Chunk, chunk), "belongs to chunkserver", "--join")
	c.refusedOn(cluster.Chunk, chunk, c.data(cluster.Meta, meta), "belongs to metaserver")
	c.refusedOn(cluster.Chunk, chunk, c.data(cluster.Chunk, other), "belongs to chunkserver")
	c.restart(cluster.Meta, meta)
	c.restart(cluster.Chunk, chunk)
}

// outdatedDirectory puts one server back to a copy, as reverting a virtual machine does.
// A chunk server then holds blocks that the cluster has deleted since the copy was made. The
// workloads rewrite so much that these can exceed the limit of fsck, so the test deletes them
// as the manual says. Leaks from earlier faults are repaired first, within the limit.
func (c *chaos) outdatedDirectory() {
	role, id := c.pick()
	if role == cluster.Chunk {
		c.repair("--quick")
		defer c.repair("--quick", "--allow-mass-delete")
	}
	old := c.t.TempDir() + "/data"
	for _, script := range []string{`cp -a "$0" "$1"`, `rm -r "$0"; mv "$1" "$0"`} {
		c.slowly("status", "--wait", "--timeout", "3m")
		time.Sleep(c.scale) // the workloads write meanwhile, which outdates the copy
		c.signal(role, id, syscall.SIGKILL)
		must(c.t, "/", "sh", "-ec", script, c.data(role, id), old)
		c.restart(role, id)
	}
}

// secondCluster forms a cluster with the same ID and key, and points it at the same tier.
func (c *chaos) secondCluster(tier string) {
	second := newEmpty(c.t)
	second.key, second.peers = c.key, []int{maxServers}
	second.start(cluster.Meta, maxServers, "--copies", "1", "--cluster", c.clusterID(), "--peers", fmt.Sprintf("%d=%s", maxServers, second.peerList()))
	second.start(cluster.Chunk, maxServers)
	second.do("status", "--wait")
	second.do("drive", "create", "demo")
	second.refused("does not own", second.admin("drive", "set", "demo", "--tier", tier)...)
	second.do("fsck", "--repair", "--allow-mass-delete")
	second.stopServer(cluster.Chunk, maxServers)
	second.stopServer(cluster.Meta, maxServers)
	must(c.t, second.c.Root, "sh", "-c", "rm -r *server$0", fmt.Sprint(maxServers))
}

// halfUpgraded replaces a chunk server's disk, and starts it with a release that cannot report all that status asks.
func (c *chaos) halfUpgraded(released string) {
	id := c.pickOf(cluster.Chunk)
	c.signal(cluster.Chunk, id, syscall.SIGKILL)
	must(c.t, "/", "rm", "-r", c.data(cluster.Chunk, id))
	name := fmt.Sprint("chunkserver-", id)
	c.pids[name] = c.c.SpawnProgram(name, released, c.serverArgs(cluster.Chunk, id, "--data", c.data(cluster.Chunk, id))...)
	if status := c.slowly("status", "--wait", "--timeout", "3m"); !strings.Contains(status, "too old") {
		c.t.Errorf("the old server is not named:\n%s", status)
	}
	c.endure(2)
	c.signal(cluster.Chunk, id, syscall.SIGKILL)
	c.restart(cluster.Chunk, id)
}

// A copy that was made while the cluster was stopped reads the original's objects, and
// deletes them only after it has claimed them.
func TestCopyOfAClusterKeepsObjects(t *testing.T) {
	cluster.Need(t)
	s3 := startMinIO(t)
	noError(t, s3.EnableVersioning(t.Context(), "backups"))
	g := newGrowing(t)
	c := g.c
	dir := c.Mount("demo", "a", g.admin()...)
	writeNumbered(t, dir, 0)
	c.Do("umount", dir)
	g.do("drive", "set", "demo", "--tier", "s3://backups/tier", "--tier-after", "1s")
	c.Eventually("deletion of the copy", func() bool { return g.storedBytes() == 0 })
	restartAfter := func(script string) {
		g.stopServer(cluster.Chunk, 1)
		g.stopServer(cluster.Meta, 1)
		must(t, c.Root, "sh", "-ec", script)
		g.start(cluster.Meta, 1, "--copies", "1")
		g.start(cluster.Chunk, 1)
	}
	objects := "tier/" + g.clusterID() + "/1/"

	restartAfter("mkdir original; mv metaserver1 chunkserver1 original; cp -a original/* .")
	g.statusSays("directories are copies")
	dir = c.Mount("demo", "a", g.admin()...)
	noError(t, checkNumbered(dir, 0))
	must(t, dir, "rm", "0")
	c.Do("umount", dir)
	// Nothing may happen, so there is no condition to wait for. An owner would have
	// deleted the object by now: 45 s after its start, and 30 s after the file.
	time.Sleep(70 * time.Second)

	restartAfter("mkdir copy; mv metaserver1 chunkserver1 copy; mv original/* .")
	g.do("status", "--wait")
	dir = c.Mount("demo", "a", g.admin()...)
	noError(t, checkNumbered(dir, 0))
	c.Do("umount", dir)

	restartAfter("mv metaserver1 chunkserver1 original; mv copy/* .")
	g.statusSays("does not own")
	g.do("cluster", "claim", "S3://backups/tier/")
	g.do("status", "--wait")
	c.Eventually("deletion of all versions", func() bool { return s3.versions(objects) == 0 })

	restartAfter("rm -r metaserver1 chunkserver1; mv original/* .")
	g.statusSays("another copy of this cluster has used it")
	g.statusSays("1 blocks without an intact copy")
}
