package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

func zoneFlag(id int) string { return fmt.Sprint("--zone=z", id%3) }

// newSpread starts n founding metadata servers in three zones, and one chunk server.
func newSpread(t *testing.T, n, groups int) *growing {
	g := newEmpty(t)
	for id := 2; id <= n; id++ {
		g.peers = append(g.peers, id)
	}
	for _, id := range g.peers {
		g.start(cluster.Meta, id, "--copies=1", "--join-if-unlisted", fmt.Sprint("--groups=", groups), zoneFlag(id))
	}
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	return g
}

func (g *growing) status() (st cluster.Status) {
	g.t.Helper()
	r := g.c.Run(g.admin("status", "--json")...)
	if err := json.Unmarshal([]byte(r.Stdout), &st); err != nil {
		g.t.Fatalf("%v: %v", err, r)
	}
	return st
}

// balance waits until the drive groups are spread over n metadata servers, and returns
// the servers of each.
func (g *growing) balance(n int) map[uint32][]int {
	g.t.Helper()
	g.c.Eventually("the metadata servers", func() bool {
		return strings.Count(g.c.Run(g.admin("server", "list")...).Stdout, "metaserver-") == n
	})
	g.do("status", "--wait", "--for", "balanced", "--timeout", "80s")
	return g.holders()
}

func (g *growing) holders() map[uint32][]int {
	holders := map[uint32][]int{}
	for _, s := range g.status().Servers {
		for _, group := range s.Groups {
			holders[group.ID] = append(holders[group.ID], int(s.ID))
		}
	}
	delete(holders, 0)
	return holders
}

// loadDrives creates n drives, and keeps two mounts of each busy. The function that it
// returns stops them, and reads all that they wrote through a new mount.
func (g *growing) loadDrives(t *testing.T, n int) (verify func()) {
	var stops []func() int
	var mounts []string
	for i := range n {
		drive := fmt.Sprint("d", i)
		g.do("drive", "create", drive)
		writer, reader := g.c.Mount(drive, drive+"-writer", g.admin()...), g.c.Mount(drive, drive+"-reader", g.admin()...)
		stops, mounts = append(stops, keepBusy(t, writer, reader)), append(mounts, writer, reader)
		g.c.Eventually("the first file", func() bool { return checkNumbered(reader, 0) == nil })
	}
	return func() {
		for i, stop := range stops {
			files, fresh := stop(), g.c.Mount(fmt.Sprint("d", i), fmt.Sprint("fresh", i), g.admin()...)
			mounts = append(mounts, fresh)
			for file := range files {
				if err := checkNumbered(fresh, file); err != nil {
					t.Error(err)
				}
			}
		}
		for _, dir := range mounts {
			g.c.Do("umount", dir)
		}
		g.do("fsck")
	}
}

func TestThreeMetadataServersGrowToSix(t *testing.T) {
	cluster.Need(t, "curl")
	const groups = 6
	g := newSpread(t, 3, groups)
	verify := g.loadDrives(t, groups)
	for id := 4; id <= 6; id++ {
		g.start(cluster.Meta, id, "--join-if-unlisted", zoneFlag(id))
	}
	for group, ids := range g.balance(6) {
		if len(ids) != 3 || ids[0]%3 == ids[1]%3 || ids[1]%3 == ids[2]%3 || ids[0]%3 == ids[2]%3 {
			t.Errorf("group %d is on servers %v, want one in each zone", group, ids)
		}
	}
	st := g.status()
	for _, s := range st.Servers[:6] {
		var held, all float64
		for _, d := range st.Drives {
			all += float64(d.Files)
			if slices.ContainsFunc(s.Groups, func(g cluster.Group) bool { return g.ID == d.Group }) {
				held += float64(d.Files)
			}
		}
		metrics := must(t, "/", "curl", "-sSf", "http://"+s.Address+"/metrics")
		replicas, followers := strings.Count(metrics, "agentdrive_raft_term{"), strings.Count(metrics, "agentdrive_raft_follower_unreachable{")
		if replicas != 1+groups/2 || followers != 5+2*(groups/2) {
			t.Errorf("metaserver %d has metrics of %d replicas and %d followers", s.ID, replicas, followers)
		}
		dirs, _ := filepath.Glob(filepath.Join(g.c.Root, fmt.Sprint(cluster.Meta, s.ID), "group-[1-9]*"))
		t.Logf("metaserver %d: %.0f of %.0f files, groups %v", s.ID, held, all, s.Groups)
		if len(dirs) != groups/2 || held < all/3 || held > all*2/3 {
			t.Errorf("metaserver %d stores %d of %d groups and %.0f of %.0f files, want half", s.ID, len(dirs), groups, held, all)
		}
	}
	g.peers = []int{4} // a server that lacks half of the groups is enough to find all
	verify()
}
