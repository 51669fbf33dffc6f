//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// One node with one copy grows to three nodes and three copies. Then every server
// is replaced, while two mounts work and a third is idle.
func TestReplaceEveryServer(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	c := g.c
	idle := c.Mount("demo", "idle", g.admin()...)
	stopWork := keepBusy(t, c.Mount("demo", "writer", g.admin()...), c.Mount("demo", "reader", g.admin()...))

	g.add(2, 3)
	g.do("cluster", "set", "--copies", "3", "--down-after", "1s")
	g.do("status", "--wait")

	// The first host dies for good. Its blocks are copied as soon as there is a place.
	for _, name := range []string{"metaserver-1", "chunkserver-1"} {
		syscall.Kill(g.pids[name], syscall.SIGKILL)
	}
	g.peers = []int{2, 3}
	g.do("server", "remove", "metaserver-1")
	g.start(cluster.Chunk, 4)
	c.Eventually("copies of the dead server's blocks", func() bool {
		status := c.Run(g.admin("status")...).Stdout
		return strings.Contains(status, "server remove chunkserver-1") && !strings.Contains(status, "group 1 is") && !strings.Contains(status, "rebalancing")
	})
	g.do("server", "remove", "chunkserver-1", "--force")
	g.start(cluster.Meta, 4, "--join")
	g.add(5, 6)

	g.peers = []int{5}
	g.do("server", "drain", "2")
	g.do("server", "drain", "Chunkserver-3")
	for _, name := range []string{"metaserver-2", "metaserver-3", "chunkserver-2", "chunkserver-3"} {
		g.do("server", "remove", name)
	}
	for _, name := range []string{"metaserver-2", "metaserver-3", "chunkserver-2", "chunkserver-3"} {
		c.Gone(g.pids[name])
	}
	g.refused("has been removed", g.serverArgs(cluster.Chunk, 2)...)
	g.refused("has been removed", g.serverArgs(cluster.Meta, 3, "--join")...)
	g.do("status", "--wait", "--for", "balanced")
	written := stopWork()

	// The new servers restart, and each chunk server alone has all the data.
	for id := 4; id <= 6; id++ {
		for _, role := range []string{cluster.Meta, cluster.Chunk} {
			pid := g.pids[fmt.Sprintf("%s-%d", role, id)]
			syscall.Kill(pid, syscall.SIGKILL)
			c.Gone(pid)
		}
	}
	g.start(cluster.Meta, 4, "--join")
	g.start(cluster.Meta, 6, "--join")
	g.start(cluster.Chunk, 6)
	for n := range written {
		if err := checkNumbered(idle, n); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"idle", "writer", "reader"} {
		c.Do("umount", filepath.Join(c.Root, "m", name))
	}
}
