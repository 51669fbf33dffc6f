package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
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

// The survivor's group 0 has missed the creation of drives, and its drive group has not.
func TestRecoveryKeepsDrivesThatGroupZeroForgot(t *testing.T) {
	fit(t, "mkfs.ext4")
	g := newSpread(t, 3, 1)
	c := g.c
	g.createDrive("first")
	g.do("server", "lead", "metaserver-1")
	g.stopServer(cluster.Meta, 1)
	must(t, c.Root, "cp", "-a", "metaserver1/group-0", "old")
	g.start(cluster.Meta, 1, "--copies=1")
	g.do("status", "--wait")
	g.do("server", "lead", "metaserver-1") // so that it misses nothing else

	write(t, c.Root+"/file", string(numberedContent(0)))
	g.createDrive("forgotten")
	shadowed := g.createDrive("taken")
	g.do("volume", "create", "disk", "--size", "16MiB")
	g.do("volume", "attach", "disk", "m/disk")
	writeNumbered(t, c.Root+"/m/disk", 0)
	g.do("volume", "detach", "disk")
	g.do("cp", "file", "forgotten:/0")
	g.do("cp", "file", "taken:/0")
	for _, id := range []int{3, 2, 1} {
		g.stopServer(cluster.Meta, id)
	}
	must(t, c.Root, "sh", "-ec", "rm -r metaserver1/group-0; mv old metaserver1/group-0")
	c.Do("cluster", "recover", "metaserver1", "--force")
	g.start(cluster.Meta, 1, "--copies=1")
	g.do("status", "--wait", "--for", "serving")

	if id := g.createDrive("taken"); id <= shadowed+1 {
		t.Errorf("a new drive has the id %d of a forgotten one", id)
	}
	if r := c.Run(g.admin("cp", "taken:/0", "leak")...); r.Code == 0 {
		t.Error("a new drive has the files of a forgotten one")
	}
	if r := c.Run(g.admin("fsck")...); r.Code == 0 || strings.Count(r.Stdout, "not in the cluster's list") != 3 {
		t.Fatal(r)
	}
	g.do("fsck", "--repair")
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
