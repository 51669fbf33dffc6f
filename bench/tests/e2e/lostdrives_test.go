package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// createDrive returns the id of the new drive.
func (g *growing) createDrive(name string) uint64 {
	g.t.Helper()
	var drive struct{ ID uint64 }
	if err := json.Unmarshal([]byte(g.do("drive", "create", name, "--json")), &drive); err != nil {
		g.t.Fatal(err)
	}
	return drive.ID
}

// saveGroupZero copies the replica of metaserver-1.
func (g *growing) saveGroupZero(t *testing.T) {
	g.do("server", "lead", "metaserver-1")
	g.stopServer(cluster.Meta, 1)
	must(t, g.c.Root, "cp", "-a", "metaserver1/group-0", "old")
	g.start(cluster.Meta, 1, "--copies=1")
	g.do("status", "--wait")
	g.do("server", "lead", "metaserver-1") // so that it misses nothing else
}

// recoverWithOldGroupZero continues from metaserver-1, with the copy of saveGroupZero.
func (g *growing) recoverWithOldGroupZero(t *testing.T) {
	for _, id := range []int{3, 2, 1} {
		g.stopServer(cluster.Meta, id)
	}
	must(t, g.c.Root, "sh", "-ec", "rm -r metaserver1/group-0; mv old metaserver1/group-0")
	g.c.Do("cluster", "recover", "metaserver1", "--force")
	g.start(cluster.Meta, 1, "--copies=1")
	g.do("status", "--wait", "--for", "serving")
	g.do("cluster", "accept-rollback") // if the chunk server has noticed
}

// The survivor's group 0 has missed the creation of drives, and its drive group has not.
func TestRecoveryKeepsDrivesThatGroupZeroForgot(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	g := newSpread(t, 3, 1)
	c := g.c
	g.createDrive("first")
	g.saveGroupZero(t)

	write(t, c.Root+"/file", string(numberedContent(0)))
	g.createDrive("forgotten")
	shadowed := g.createDrive("taken")
	g.do("volume", "create", "disk", "--size", "16MiB")
	g.do("volume", "attach", "disk", "m/disk")
	writeNumbered(t, c.Root+"/m/disk", 0)
	g.do("volume", "detach", "disk")
	g.do("cp", "file", "forgotten:/0")
	g.do("cp", "file", "taken:/0")
	g.recoverWithOldGroupZero(t)

	if id := g.createDrive("taken"); id <= shadowed+1 {
		t.Errorf("a new drive has the id %d of a forgotten one", id)
	}
	if r := c.Run(g.admin("cp", "taken:/0", "leak")...); r.Code == 0 {
		t.Error("a new drive has the files of a forgotten one")
	}
	if r := c.Run(g.admin("fsck")...); r.Code == 0 || strings.Count(r.Stdout, "not in the cluster's list") != 3 {
		t.Fatal(r)
	}
	g.refused("fsck --repair", g.admin("backup", "backups")...)
	if r := c.Run(g.admin("status")...); !strings.Contains(r.Stdout, "3 drives that are not in") {
		t.Error(r)
	}
	g.do("fsck", "--repair")
	g.do("status", "--wait")
	g.do("backup", "backups")
	for _, drive := range []string{"forgotten", fmt.Sprint("taken-", shadowed)} {
		g.do("cp", drive+":/0", drive)
		must(t, c.Root, "cmp", "file", drive)
	}
	volume := fmt.Sprint("lost-volume-", shadowed+1)
	g.do("cp", volume+":/data", "image")
	must(t, c.Root, "sh", "-ec", "truncate -s 16M image; e2fsck -fn image; debugfs -R 'cat /0' image | cmp - file")
	g.do("drive", "delete", volume)
	g.do("fsck")
}

// Its tokens are still valid, and would reach what the parent has got since.
func TestRecoveryDoesNotRepeatDeletedFork(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	g.createDrive("parent")
	g.do("drive", "fork", "parent", "deleted")
	g.do("drive", "fork", "parent", "alive")
	g.saveGroupZero(t)
	g.do("drive", "delete", "deleted")
	write(t, g.c.Root+"/file", "secret")
	g.do("cp", "file", "parent:/secret")
	g.recoverWithOldGroupZero(t)

	g.c.Eventually("the fork is gone", func() bool {
		if g.c.Run(g.admin("cp", "deleted:/secret", "leak")...).Code == 0 {
			t.Fatal("the deleted fork has a later file of its parent")
		}
		return !strings.Contains(g.do("drive", "list"), "deleted")
	})
	g.do("cp", "file", "alive:/file")
	g.do("drive", "fork", "parent", "new")
}

func TestRecoveryKeepsVolumesWithForgottenAttach(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	need.Loop(t)
	g := newSpread(t, 3, 1)
	g.do("volume", "create", "disk", "--size", "16MiB")
	g.do("volume", "create", "raw", "--size", "16MiB")
	g.saveGroupZero(t)
	g.do("volume", "attach", "disk", "m/disk")
	writeNumbered(t, g.c.Root+"/m/disk", 0)
	g.do("volume", "detach", "disk")
	var raw struct{ Device string }
	noError(t, json.Unmarshal([]byte(g.do("volume", "attach", "raw", "--raw", "--json")), &raw))
	must(t, "/", "sh", "-ec", "echo no filesystem | dd conv=fsync of="+raw.Device)
	g.recoverWithOldGroupZero(t)

	g.refused("holder that the cluster has forgotten", g.admin("volume", "delete", "raw")...)
	g.do("volume", "detach", "raw")
	g.refused("used as a raw block device", g.admin("volume", "attach", "raw", "m/raw", "--steal")...)
	g.refused("--raw", g.admin("volume", "attach", "disk", "m/disk")...)
	if !t.Failed() {
		g.do("volume", "attach", "disk", "--raw")
		g.do("volume", "detach", "disk")
		g.do("volume", "attach", "disk", "m/disk")
	}
	write(t, g.c.Root+"/file", string(numberedContent(0)))
	must(t, g.c.Root, "cmp", "file", "m/disk/0")
	g.do("volume", "detach", "disk")
}
