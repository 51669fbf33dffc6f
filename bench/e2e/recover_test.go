package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

func TestRecoverFromTheLastMetadataServer(t *testing.T) {
	fit(t)
	g := newEmpty(t)
	c := g.c
	g.peers = []int{1, 2, 3}
	flags := []string{"--copies", "1", "--groups", "2"}
	kill := func(id int) {
		pid := g.pids[fmt.Sprint("metaserver-", id)]
		noError(t, syscall.Kill(pid, syscall.SIGKILL))
		c.Gone(pid)
	}
	for _, id := range g.peers {
		g.start(cluster.Meta, id, flags...)
	}
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	g.do("drive", "create", "demo")
	g.do("server", "lead", "metaserver-2") // so that it misses nothing
	dir := c.Mount("demo", "a", g.admin()...)
	writeNumbered(t, dir, 0)

	recoverFrom := func(dir string) []string { return []string{"cluster", "recover", dir, "--force"} }
	g.refused("is running", recoverFrom("metaserver2")...)
	kill(1)
	kill(3)
	must(t, c.Root, "sh", "-ec", "rm -r metaserver1; mv metaserver3 old")
	g.start(cluster.Meta, 1, flags...)
	g.statusSays("started empty")
	kill(2)
	g.refused("metaserver-1 still answers", recoverFrom("metaserver2")...)
	kill(1)
	g.refused("lacks the data of group-0", recoverFrom("metaserver1")...)
	g.refused("not the directory of a metadata server", recoverFrom("chunkserver1")...)
	must(t, c.Root, "sh", "-c", "mv metaserver2/group-[12] .")
	g.refused("lacks the data of group-1, group-2", recoverFrom("metaserver2")...)
	must(t, c.Root, "sh", "-c", "mv group-[12] metaserver2")
	g.refused("add --force", "cluster", "recover", "metaserver2")
	g.refused("group 1 ends at term ", "cluster", "recover", "metaserver2")
	for _, want := range []string{`"dropped":[1,3]`, `"dropped":[]`} {
		if out := c.Do(append(recoverFrom("metaserver2"), "--json")...); !strings.Contains(out, want) {
			t.Fatalf("%s, want %s", out, want)
		}
	}

	g.start(cluster.Meta, 2, flags...)
	writeNumbered(t, dir, 1)
	g.refused("recovered without this server", g.serverArgs(cluster.Meta, 3, append(flags, "--data", "old")...)...)
	for _, id := range []int{1, 3} {
		g.start(cluster.Meta, id, flags...)
	}
	c.Eventually("three voters", func() bool {
		return try(c.Root, "sh", "-c", "grep true metaserver1/join.json && grep true metaserver3/join.json") == nil
	})
	g.do("status", "--wait")
	kill(2)
	fresh := c.Mount("demo", "b", g.admin()...)
	for n := range 2 {
		noError(t, checkNumbered(fresh, n))
	}
	g.do("fsck")
}
