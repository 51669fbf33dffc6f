package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// A founder and two servers that have joined are restarted in turn with more groups.
func TestAddGroups(t *testing.T) {
	cluster.Need(t)
	g := newGrowing(t)
	g.add(2, 3)
	dir := g.c.Mount("demo", "old", g.admin()...)
	stopWork := keepBusy(t, dir, dir)
	for id, flags := range [][]string{{"--copies", "1"}, {"--join"}, {"--join"}} {
		pid := g.pids[fmt.Sprint("metaserver-", id+1)]
		noError(t, syscall.Kill(pid, syscall.SIGTERM))
		g.c.Gone(pid)
		g.start(cluster.Meta, id+1, append(flags, "--groups", "2")...)
		if id == 0 { // the new group has no leader yet, and must not hold anything up
			g.do("volume", "create", "early", "--size", "8M")
		}
	}
	name, attempt := "", 0
	g.c.Eventually("a drive in the new group", func() bool {
		name, attempt = fmt.Sprint("d", attempt), attempt+1
		return strings.Contains(strings.ReplaceAll(g.do("drive", "create", name, "--json"), " ", ""), `"group":2`)
	})
	stopWork()
	file := filepath.Join(g.c.Mount(name, "new", g.admin()...), "f")
	write(t, file, "new")
	if read(t, file) != "new" {
		t.Error("the new group lost a file")
	}
	g.do("status", "--wait")
}
