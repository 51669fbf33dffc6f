//go:build long

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

func TestRecoveryFindsBlocksOfForgottenEpochs(t *testing.T) {
	cluster.Need(t)
	// A recovery skips 32 epochs. After more, the next ones are used again, and later ones are unknown.
	for _, c := range []struct{ copies, drains int }{{1, 0}, {3, 0}, {1, 16}, {1, 25}} {
		copies := c.copies
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			g := newEmpty(t)
			g.peers = []int{1, 2, 3}
			for _, id := range g.peers {
				g.start(cluster.Meta, id, fmt.Sprint("--copies=", copies))
			}
			addChunkServer := func(id int) {
				g.start(cluster.Chunk, id)
				g.c.Eventually("it joins", func() bool { return strings.Contains(g.do("server", "list"), fmt.Sprint("chunkserver-", id)) })
			}
			for id := 1; id <= copies; id++ {
				g.start(cluster.Chunk, id)
			}
			g.do("status", "--wait")
			g.createDrive("work")
			g.saveGroupZero(t)
			addChunkServer(copies + 1)
			for range c.drains {
				g.do("server", "drain", "chunkserver-1")
				g.do("server", "drain", "chunkserver-1", "--cancel")
			}
			g.do("server", "drain", "chunkserver-1")
			must(t, g.c.Root, "sh", "-ec", "head -c 9M /dev/urandom >file")
			g.do("cp", "file", "work:/file")
			g.recoverWithOldGroupZero(t)

			addChunkServer(copies + 2)
			g.do("status", "--wait")
			g.do("fsck")
			g.do("cp", "work:/file", "copy")
			must(t, g.c.Root, "cmp", "file", "copy")
		})
	}
}

func TestRecoveryKeepsForgottenGroup(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	g.createDrive("first")
	g.saveGroupZero(t)
	g.do("cluster", "set", "--groups", "2")
	g.do("status", "--wait", "--for", "balanced")
	g.do("server", "lead", "metaserver-1")
	g.createDrive("second")
	write(t, g.c.Root+"/file", string(numberedContent(0)))
	g.do("cp", "file", "second:/0")
	g.recoverWithOldGroupZero(t)

	g.refused("list of", g.admin("backup", "backups")...)
	g.statusSays("group 2 has 1 drives that are not in")
	g.do("fsck", "--repair")
	g.do("cp", "second:/0", "copy")
	must(t, g.c.Root, "cmp", "file", "copy")
}
