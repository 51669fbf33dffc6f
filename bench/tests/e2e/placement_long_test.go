//go:build long

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

func (g *growing) killMeta(id int) {
	g.t.Helper()
	pid := g.pids[fmt.Sprint("metaserver-", id)]
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		g.t.Fatal(err)
	}
	g.c.Gone(pid)
}

func (g *growing) wipeMeta(id int, subdirectory string) {
	g.t.Helper()
	g.killMeta(id)
	if err := os.RemoveAll(filepath.Join(g.c.Root, fmt.Sprint(cluster.Meta, id), subdirectory)); err != nil {
		g.t.Fatal(err)
	}
}

func (g *growing) wantReplicas(servers, groups, replicas int) {
	g.t.Helper()
	holders := g.balance(servers)
	for _, ids := range holders {
		if len(holders) != groups || len(ids) != replicas {
			g.t.Fatalf("want %d groups of %d replicas: %v", groups, replicas, holders)
		}
	}
}

// Mounts and a chunk server of the last release follow their groups to servers that they were never given.
func TestReleasedClusterConvertsWhileMounted(t *testing.T) {
	cluster.Need(t, "git")
	released, program := buildRelease(t, "da1075a"), t.TempDir()+"/agentdrive"
	install := func(bin string) { must(t, "/", "ln", "-sf", bin, program) }
	install(released)
	g := newEmptyWith(t, program)
	g.peers = []int{1, 2, 3}
	flags := []string{"--copies=1", "--groups=2"}
	for _, id := range g.peers {
		g.start(cluster.Meta, id, flags...)
	}
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	verify := g.loadDrives(t, 2)
	idle := g.c.Mount("d0", "idle", g.admin()...)

	install(binary)
	for _, id := range g.peers {
		g.killMeta(id)
		g.start(cluster.Meta, id, flags...)
		g.do("status", "--wait")
	}
	for id := 4; id <= 6; id++ {
		g.start(cluster.Meta, id, "--join")
	}
	g.wantReplicas(6, 2, 3)

	install(released)
	g.peers = g.holders()[2][:1] // it lacks group 1
	late := g.c.Mount("d0", "late", g.admin()...)
	install(binary)
	g.peers = []int{4, 5, 6}
	for id := 1; id <= 3; id++ {
		g.do("server", "remove", fmt.Sprint("metaserver-", id))
	}
	g.wantReplicas(3, 2, 3)
	write(t, idle+"/after", "moved")
	wantText(t, "a file written after the moves", read(t, late+"/after"), "moved")
	g.c.Do("umount", idle)
	g.c.Do("umount", late)
	verify()
}

// Servers are killed while groups move and are added. The cluster then shrinks again.
func TestPlacementSurvivesKills(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 3)
	verify := g.loadDrives(t, 3)
	rng := rand.New(rand.NewPCG(1, 2))
	killSome := func() {
		for range 4 {
			time.Sleep(time.Duration(500+rng.IntN(2000)) * time.Millisecond) // to hit different steps of a move
			id := 1 + rng.IntN(6)
			g.killMeta(id)
			g.start(cluster.Meta, id, "--join", "--groups=3", zoneFlag(id))
		}
	}
	for id := 4; id <= 6; id++ {
		g.start(cluster.Meta, id, "--join", zoneFlag(id))
	}
	killSome()
	g.wantReplicas(6, 3, 3)
	for _, replicas := range []int{5, 3} {
		g.do("cluster", "set", "--groups=5", fmt.Sprint("--metadata-replicas=", replicas))
		killSome()
		g.wantReplicas(6, 5, replicas)
	}
	g.do("server", "resign", "metaserver-1")
	g.peers = []int{4, 5, 6}
	g.killMeta(1)
	for id := 1; id <= 3; id++ {
		g.do("server", "remove", fmt.Sprint("metaserver-", id))
		g.wantReplicas(6-id, 5, 3)
	}
	verify()
}

// The groups of a running server have nowhere to go until the dead one is removed too.
func TestDeadServerIsRemovedDuringAnotherRemoval(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 4, 4)
	g.wantReplicas(4, 4, 3)
	g.killMeta(4)
	g.peers = []int{1, 2}
	g.c.Eventually("the reason for the wait", func() bool {
		r := g.c.Run(g.admin("server", "remove", "metaserver-3", "--timeout=3s")...)
		return strings.Contains(r.Stderr, "until metaserver-4 is started or removed")
	})
	g.do("server", "remove", "metaserver-4")
	g.do("server", "remove", "metaserver-3")
	g.start(cluster.Meta, 5, "--join")
	g.wantReplicas(3, 4, 3)
}

func TestConcurrentRemovalsLeaveOneServer(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	g.do("cluster", "set", "--groups=2")
	g.wantReplicas(3, 2, 3)
	var removals sync.WaitGroup
	var removed, refused atomic.Int32
	for _, id := range g.peers {
		removals.Go(func() {
			if r := g.c.Run(g.admin("server", "remove", fmt.Sprint("metaserver-", id))...); r.Code == 0 {
				removed.Add(1)
			} else if strings.Contains(r.Stderr, "not a majority") {
				refused.Add(1)
			}
		})
	}
	removals.Wait()
	if removed.Load() != 2 || refused.Load() != 1 {
		t.Fatalf("%d were removed and %d refused, want 2 and 1", removed.Load(), refused.Load())
	}
	g.do("drive", "create", "after")
}

func TestPlacementReplacesLostReplicas(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 6, 2)
	g.wantReplicas(6, 2, 5) // a cluster that tolerated two failures still does
	g.do("cluster", "set", "--metadata-replicas=3")
	verify := g.loadDrives(t, 2)
	id := g.balance(6)[1][0]
	for _, lost := range []string{"group-1", ""} {
		g.wipeMeta(id, lost)
		g.start(cluster.Meta, id, "--groups=2", zoneFlag(id))
		g.wantReplicas(6, 2, 3)
	}
	g.do("cluster", "set", "--down-after=3s")
	g.killMeta(id)
	g.c.Eventually("a replacement", func() bool { return len(g.holders()[1]) == 3 })
	g.start(cluster.Meta, id, zoneFlag(id))
	g.wantReplicas(6, 2, 3)
	verify()
}

// A group whose disks are all missing does not start over, and returns with them.
func TestPlacedGroupDoesNotComeBackEmpty(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 4, 2)
	g.loadDrives(t, 1)()
	holders := g.balance(4)[1]
	move := func(from, to string) {
		for _, id := range holders {
			g.killMeta(id)
		}
		for _, id := range holders {
			dir := filepath.Join(g.c.Root, fmt.Sprint(cluster.Meta, id))
			if err := os.Rename(filepath.Join(dir, from), filepath.Join(dir, to)); err != nil {
				t.Fatal(err)
			}
			g.start(cluster.Meta, id, zoneFlag(id))
		}
	}
	move("group-1", "aside")
	g.c.Eventually("the problem", func() bool {
		return slices.ContainsFunc(g.status().Degraded, func(cause string) bool { return strings.Contains(cause, "lacks its replica of group 1") })
	})
	g.refused("holds group 1, which has no leader", g.admin("server", "remove", fmt.Sprint("metaserver-", holders[0]))...)
	g.do("drive", "create", "a")
	g.do("drive", "create", "b") // would go to group 1 by count
	move("aside", "group-1")
	g.wantReplicas(4, 2, 3)
	g.do("fsck")
}

func TestFullGroupsAreFollowedByANewOne(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 1, 1)
	g.do("cluster", "set", "--group-size=16M")
	for i := range 4 {
		g.do("drive", "create", fmt.Sprint("d", i))
	}
	g.c.Eventually("a second group", func() bool { return len(g.holders()) == 2 })
	g.wantReplicas(1, 2, 1)
	g.killMeta(1)
	g.start(cluster.Meta, 1)
	g.do("status", "--wait")
	g.do("drive", "create", "a")
	if d := g.status().Drives[0]; d.Name != "a" || d.Group != 2 {
		t.Errorf("the new drive is %+v, want it in group 2", d)
	}
	g.add(2, 3)
	if holders := g.holders(); len(holders[1]) != 3 || len(holders[2]) != 3 {
		t.Errorf("healthy with these replicas: %v", holders)
	}
}

// Two servers of a group are lost. That is a majority of group 0 too, unless there are five.
func TestPlacedGroupsAreRecovered(t *testing.T) {
	cluster.Need(t)
	for _, servers := range []int{4, 5} {
		t.Run(fmt.Sprint(servers), func(t *testing.T) {
			g := newSpread(t, servers, 4)
			g.do("cluster", "set", "--metadata-replicas=3")
			holders := g.balance(servers)
			g.loadDrives(t, 4)()
			g.do("status", "--wait")
			lost := holders[1][:2]
			surviving := func(ids []int) []int {
				return slices.DeleteFunc(slices.Clone(ids), func(id int) bool { return slices.Contains(lost, id) })
			}
			for _, id := range g.peers {
				g.killMeta(id)
			}
			g.peers = surviving(g.peers)
			for group, ids := range holders {
				if left := surviving(ids); len(left) == 1 {
					g.c.Do(recoverOn(left[0], fmt.Sprint("--group=", group))...)
				}
			}
			if servers == 4 {
				g.c.Do(recoverOn(g.peers[0], "--group=0")...)
				g.refused("the only replica of group 0", recoverOn(g.peers[0], "--rejoin")...)
				for range 2 { // it can be repeated
					g.c.Do(recoverOn(g.peers[1], "--rejoin")...)
				}
			}
			for _, id := range g.peers {
				g.start(cluster.Meta, id, "--join")
			}
			if servers == 4 {
				g.start(cluster.Meta, 9, "--join")
			} else {
				g.do("status", "--wait", "--for", "serving")
				g.do("server", "remove", fmt.Sprint("metaserver-", lost[0]))
				g.do("server", "remove", fmt.Sprint("metaserver-", lost[1]))
			}
			g.wantReplicas(3, 4, 3)
			for i := range 4 {
				dir := g.c.Mount(fmt.Sprint("d", i), "after", g.admin()...)
				noError(t, checkNumbered(dir, 0))
				g.c.Do("umount", dir)
			}
		})
	}
}

// One command does the same while the survivors run, and can leave the mounts alone.
func TestPlacedGroupsAreRecoveredOnline(t *testing.T) {
	cluster.Need(t)
	for _, servers := range []int{4, 5} {
		t.Run(fmt.Sprint(servers), func(t *testing.T) {
			g := newSpread(t, servers, 4)
			g.do("cluster", "set", "--metadata-replicas=3")
			lost := g.balance(servers)[1][:2]
			verify := g.loadDrives(t, 4)
			verify()
			g.do("status", "--wait")
			idle := g.c.Mount("d0", "idle", g.admin()...)
			g.do("status", "--wait")
			for _, id := range lost {
				g.killMeta(id)
				noError(t, os.RemoveAll(filepath.Join(g.c.Root, fmt.Sprint(cluster.Meta, id))))
			}
			g.do("cluster", "recover", "--force", "--keep-tokens")
			writeNumbered(t, idle, 1000)
			for _, id := range lost {
				g.start(cluster.Meta, id, "--copies=1", "--groups=4", zoneFlag(id))
			}
			g.wantReplicas(servers, 4, 3)
			for i := range 4 {
				noError(t, checkNumbered(g.c.Mount(fmt.Sprint("d", i), fmt.Sprint("after", i), g.admin()...), 0))
			}
			g.do("fsck")
		})
	}
}

func recoverOn(id int, flag string) []string {
	return []string{"cluster", "recover", fmt.Sprint(cluster.Meta, id), "--force", flag}
}

// newStopped returns three stopped metadata servers with a layout, and one group with the drive d0.
func newStopped(t *testing.T) *growing {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	g.do("cluster", "set", "--metadata-replicas=3")
	g.loadDrives(t, 1)()
	g.wantReplicas(3, 1, 3)
	for _, id := range g.peers {
		g.killMeta(id)
	}
	return g
}

func TestIntactGroupKeepsItsMembersUntilTheyAreRemoved(t *testing.T) {
	g := newStopped(t)
	g.c.Do(recoverOn(1, "--group=0")...)
	g.c.Do(recoverOn(2, "--rejoin")...)
	g.start(cluster.Meta, 1)
	g.start(cluster.Meta, 2, "--join")
	const waiting = "metaserver 3 holds group 1, but has not joined"
	g.statusSays(waiting)
	g.do("cluster", "set", "--groups=2") // takes several rounds of placement
	g.c.Eventually("a second group", func() bool { return strings.Contains(g.c.Run(g.admin("status", "--json")...).Stdout, `"count":2`) })
	g.statusSays(waiting)
	g.do("server", "remove", "metaserver-3")
	g.do("server", "remove", "metaserver-2")
	g.wantReplicas(1, 2, 1)
}

// Server 1 is accepted, writes and goes down. The other recovered replicas must not serve in its place.
func TestOnlyOneRecoveryOfAGroupIsAccepted(t *testing.T) {
	g := newStopped(t)
	for _, id := range g.peers {
		g.c.Do(recoverOn(id, "--group=1")...)
	}
	must(t, g.c.Root, "rm", "-r", "metaserver3/group-1")
	g.start(cluster.Meta, 1)
	g.start(cluster.Meta, 3)
	g.do("status", "--wait", "--for", "serving")
	dir := g.c.Mount("d0", "first", g.admin()...)
	write(t, dir+"/after", "recovered")
	g.c.Do("umount", dir)
	g.killMeta(1)

	g.start(cluster.Meta, 2)
	g.c.Eventually("the refusal", func() bool {
		return strings.Contains(read(t, g.c.Root+"/metaserver-2.log"), "recovered on another server")
	})
	g.statusSays("group 1 has no leader")
	g.statusSays("d0     -      -     1") // its files and size are unknown, not 0
	g.start(cluster.Meta, 1)
	g.wantReplicas(3, 1, 3)
	must(t, g.c.Root, "sh", "-c", "test -d metaserver2/before-recovery-*/group-1/state")

	// A later recovery knows of the first.
	for _, id := range g.peers {
		g.killMeta(id)
	}
	must(t, g.c.Root, "rm", "-r", "metaserver1/group-1", "metaserver3/group-1")
	g.c.Do(recoverOn(2, "--group=1")...)
	for _, id := range g.peers {
		g.start(cluster.Meta, id)
	}
	g.wantReplicas(3, 1, 3)
	dir = g.c.Mount("d0", "second", g.admin()...)
	wantText(t, "the file", read(t, dir+"/after"), "recovered")
	g.c.Do("umount", dir)
}
