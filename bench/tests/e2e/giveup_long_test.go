//go:build long

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// A drive group loses all its replicas: with its directories, or with the servers and so the majority of group 0.
func TestLostGroupIsGivenUp(t *testing.T) {
	cluster.Need(t)
	for name, wiped := range map[string]string{"replicas": "group-1", "servers": ""} {
		t.Run(name, func(t *testing.T) {
			g := newSpread(t, 4, 2)
			holders := g.balance(4)
			if slices.Equal(holders[1], holders[2]) {
				t.Fatalf("both groups are on the same servers: %v", holders)
			}
			write(t, g.c.Root+"/0", string(numberedContent(0)))
			for drive, groups := range map[string][]string{"lost": {"1"}, "kept": {"2"}, "left": {"1", "2"}} {
				g.do("drive", "create", drive)
				for i, group := range groups {
					g.do("drive", "move", drive, "--group", group)
					if i == 0 {
						g.do("cp", "0", drive+":/0")
					}
				}
			}
			g.do("drive", "fork", "lost", "lost-fork")
			g.do("status", "--wait")
			backup := t.TempDir()
			g.do("backup", backup)
			g.refused("has a replica", g.admin("cluster", "recover", "--give-up", "1", "--force")...)

			startAgain := func() {
				for _, id := range holders[1] {
					g.start(cluster.Meta, id, "--copies=1", "--groups=2", zoneFlag(id))
				}
			}
			for _, id := range holders[1] {
				g.wipeMeta(id, wiped)
			}
			if wiped != "" {
				startAgain()
				g.statusSays("lacks its replica of group 1")
			}
			g.refused("add 1 to --give-up", g.admin("cluster", "recover", "--force")...)
			if r := g.c.Run(g.admin("cluster", "recover", "--give-up", "1")...); r.Code != 6 || !strings.Contains(r.Stdout, "backup: lost, lost-fork\n") {
				t.Fatalf("without --force: %v", r)
			}
			g.do("cluster", "recover", "--give-up", "1", "--force")
			if wiped == "" {
				startAgain()
			}

			g.statusSays(`drive "lost-fork" is lost`)
			g.refused("is lost", g.admin("drive", "create", "lost", "--if-not-exists")...)
			g.do("backup", t.TempDir())
			if r := g.c.Run(g.admin("fsck")...); r.Code == 0 || !strings.Contains(r.Stdout, "lost with its group") {
				t.Errorf("fsck: %v", r)
			}
			for _, drive := range []string{"lost", "lost-fork"} {
				g.do("drive", "delete", drive)
				g.do("restore", backup, "--drive", drive)
			}
			g.wantReplicas(4, 2, 3)
			g.do("fsck", "--repair", "--allow-mass-delete")
			g.do("drive", "move", "left", "--group", "1")
			for i, drive := range []string{"lost", "lost-fork", "kept", "left"} {
				g.do("cp", drive+":/0", fmt.Sprint("copy", i))
				must(t, g.c.Root, "cmp", "0", fmt.Sprint("copy", i))
			}
			g.do("fsck")
			g.do("status", "--wait")
		})
	}
}
