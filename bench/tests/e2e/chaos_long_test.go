//go:build long

package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/replication/store"
)

var (
	chaosDuration = flag.Duration("chaos.duration", 0, "least time for which TestChaos injects faults; it injects each kind once")
	chaosSeed     = flag.Uint64("chaos.seed", 1, "seed of the faults of TestChaos")
	chaosFaults   = flag.String("chaos.faults", "", "regular expression for the names of the faults that TestChaos injects; default all")
)

func (c *chaos) outage() {
	c.each(func(role string, id int) { c.signal(role, id, syscall.SIGKILL) })
	c.endure(30)
	c.each(c.restart)
}

// fullDisk fills a server's filesystem. A chunk server has unused segments, which a
// large file then takes. A metadata server leads, which is the harder case.
func (c *chaos) fullDisk() {
	role, id := c.pick()
	if role == cluster.Meta {
		c.do("server", "lead", fmt.Sprint(id))
	}
	undo, ballast := fillDisk(c.t, c.disk(role, id), 0), c.mount("b")+"/ballast"
	full := regexp.MustCompile(fmt.Sprintf(`%s %d is (out of space|nearly out of disk space|paused)`, role, id))
	for written := 0; !full.MatchString(c.c.Run(c.admin("status")...).Stdout); written += 32 {
		if written > 2048 {
			c.t.Fatal("the full disk is not reported")
		}
		must(c.t, "/", "dd", "if=/dev/zero", "of="+ballast, "bs=1M", "count=32", "oflag=append", "conv=notrunc,fsync")
	}
	time.Sleep(time.Duration(c.random.Int64N(int64(4 * c.scale)))) // deletions may free some space meanwhile
	undo()
	must(c.t, "/", "rm", "-f", ballast)
}

// nearlyFullMetadata leaves a metadata leader less space than a full compaction can need. The server must
// survive that, and start again on the same disk.
func (c *chaos) nearlyFullMetadata() {
	id := c.pickOf(cluster.Meta)
	c.do("server", "lead", fmt.Sprint(id))
	undo := []func(){fillDisk(c.t, c.disk(cluster.Meta, id), 20<<20+c.random.Int64N(60<<20))}
	warns := func() bool {
		// The server frees space itself. Take that too, but not so much that it has to release its reserve.
		undo = append(undo, fillDisk(c.t, c.disk(cluster.Meta, id), store.WorkingSpace+24<<20))
		return strings.Contains(c.c.Run(c.admin("status")...).Stdout, fmt.Sprintf("metaserver %d is nearly out of disk space", id))
	}
	c.c.Eventually("status warns of the disk", warns)
	time.Sleep(4 * c.scale)
	c.signal(cluster.Meta, id, syscall.SIGKILL)
	c.restart(cluster.Meta, id)
	c.c.Eventually("status warns after the restart", warns)
	for _, remove := range undo {
		remove()
	}
}

// awaitBytesInS3 waits until a drive shows bytes in S3. Its blocks take turns with the backlog of the
// busy drive, and conversion yields to commits, so on a loaded machine this can take over a minute.
func (c *chaos) awaitBytesInS3(drive string) {
	for start := time.Now(); ; time.Sleep(time.Second) {
		var d struct{ Tiers tierBytes }
		noError(c.t, json.Unmarshal([]byte(c.do("drive", "get", drive, "--json")), &d))
		if d.Tiers.S3 > 0 {
			c.t.Logf("\t%s has bytes in S3 after %v; demo has %+v", drive, time.Since(start).Round(time.Second), c.tiers())
			return
		}
		if time.Since(start) > 5*time.Minute {
			c.t.Fatal(c.do("drive", "get", drive), c.do("drive", "get", "demo"))
		}
	}
}

// tieredMerge merges a fork whose data is only in S3, while a server is killed. The parent
// has no tier, and must show those bytes and keep them through a rollback.
func (c *chaos) tieredMerge(tier string) {
	data, content := c.c.Root+"/tiered", strings.Repeat(fmt.Sprintln(c.random.Uint64()), 100_000)
	write(c.t, data, content)
	c.do("drive", "create", "parent")
	c.do("drive", "fork", "parent", "child")
	c.do("drive", "set", "child", "--tier", tier, "--tier-after", "1s")
	c.do("cp", data, "child:/file")
	c.awaitBytesInS3("child")
	role, id := c.pick()
	c.signal(role, id, syscall.SIGKILL)
	c.slowly("drive", "merge", "child")
	c.slowly("drive", "delete", "child")
	c.slowly("drive", "snapshot", "parent", "merged")
	c.restart(role, id)
	c.awaitBytesInS3("parent")
	c.slowly("cp", c.key, "parent:/file")
	c.slowly("drive", "rollback", "parent@merged")
	c.slowly("cp", "parent:/file", data+".back")
	if read(c.t, data+".back") != content {
		c.t.Error("the merged file has other contents")
	}
	must(c.t, "/", "rm", data+".back")
	c.slowly("drive", "delete", "parent", "--force")
}

// replace adds a server and removes another, which is dead half of the time.
func (c *chaos) replace() {
	role, old := c.pick()
	if c.random.IntN(2) == 0 {
		c.signal(role, old, syscall.SIGKILL)
	}
	c.lastID++
	c.members[role] = append(slices.DeleteFunc(slices.Clone(c.members[role]), func(id int) bool { return id == old }), c.lastID)
	c.peers = c.members[cluster.Meta]
	c.restart(role, c.lastID)
	c.c.Eventually("the new server", func() bool {
		return regexp.MustCompile(fmt.Sprintf(`%s-%d +up +active`, role, c.lastID)).MatchString(c.c.Run(c.admin("server", "list")...).Stdout)
	})
	c.slowly("server", "remove", fmt.Sprintf("%s-%d", role, old), "--timeout", "5m")
	c.c.Gone(c.pid(role, old))
	must(c.t, "/", "umount", c.disk(role, old))
}

// syncedWrite must succeed during a fault.
func (c *chaos) syncedWrite() {
	must(c.t, c.mount("b"), "dd", "if=/dev/urandom", "of=synced", "bs=1M", "count=1", "conv=fsync")
}

// frozenServer freezes a server's filesystem. A metadata server leads, which is the harder case.
func (c *chaos) frozenServer(role string) {
	id := c.pickOf(role)
	c.t.Logf("\t%s-%d", role, id)
	if role == cluster.Meta {
		c.do("server", "lead", fmt.Sprint(id))
	}
	whileHung(c.t, freeze(c.t, c.disk(role, id)), func() {
		c.syncedWrite()
		c.statusSays(fmt.Sprintf("%s %d is paused", role, id))
		c.endure(5)
		c.syncedWrite()
	})
}

// frozenClients freezes the busy mounts' disk for longer than a session lasts. They reconnect meanwhile.
func (c *chaos) frozenClients() {
	whileHung(c.t, freeze(c.t, c.clientDisk()), func() {
		c.do("server", "resign", fmt.Sprint("metaserver-", c.lead()))
		for end := time.Now().Add(pastSession); time.Now().Before(end); time.Sleep(time.Second) {
			c.syncedWrite()
			must(c.t, "/", "cmp", c.mount("a")+"/synced", c.mount("b")+"/synced")
		}
	})
}

// pastSession is longer than a session lasts without a renewal.
const pastSession = 25 * time.Second

// lead makes a metadata server the leader, and returns its id.
func (c *chaos) lead() int {
	id := c.pickOf(cluster.Meta)
	c.do("server", "lead", fmt.Sprint(id))
	return id
}

// pausedBusyMount stops a mount's daemon for a time that its session survives.
func (c *chaos) pausedBusyMount() {
	defer suspend(c.t, c.daemons[[]string{"a", "b"}[c.random.IntN(2)]])()
	time.Sleep(2*time.Second + time.Duration(c.random.Int64N(int64(6*time.Second))))
}

// pausedIdleMount stops a mount that has cached a file, across a change of leader, and perhaps until its
// session has expired. The mount must then show what was written meanwhile.
func (c *chaos) pausedIdleMount(killLeader, expire bool) {
	leader, own := c.lead(), c.mount("a")+"/paused"
	must(c.t, "/", "sh", "-ec", `mkdir -p "$0"; echo old >"$0/file"`, own)
	dir, pid := c.guest("paused", "--path", "/paused")
	must(c.t, dir, "grep", "-qx", "old", "file")
	resume := suspend(c.t, pid)
	defer resume()
	if killLeader {
		c.signal(cluster.Meta, leader, syscall.SIGKILL)
	} else {
		c.do("server", "resign", fmt.Sprint("metaserver-", leader))
	}
	c.syncedWrite()
	replaced := time.Now()
	if !expire {
		resume()
	}
	must(c.t, own, "sh", "-ec", "echo new >file; sync file") // waits for the paused mount's lease
	if killLeader {
		c.restart(cluster.Meta, leader)
	}
	if expire {
		time.Sleep(time.Until(replaced.Add(pastSession)))
	}
	resume()
	must(c.t, dir, "grep", "-qx", "new", "file")
	c.c.Do("umount", dir)
}

// TestChaos is TestChaosShort with longer and more faults, a disk for each server,
// an S3 tier, and an operator's mistakes.
func TestChaos(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "fsfreeze")
	const tier = "s3://backups/chaos"
	chosen, err := regexp.Compile(*chaosFaults)
	noError(t, err)
	var released string
	if chosen.MatchString("half-finished upgrade") {
		released = buildRelease(t, "da1075a")
	}
	s3 := startMinIO(t)
	c := newChaos(t, *chaosSeed, 5*time.Second, func(dir string) {
		must(t, "/", "sh", "-ec", `mkfs.ext4 -q -m 0 "$0.image" 6G; mount -o loop "$0.image" "$0"; rm "$0.image"`, dir)
	})
	c.do("drive", "set", "demo", "--tier", tier, "--tier-after", "90s")
	s3Outage := func() {
		s3.stop()
		c.endure(6)
		s3.start()
	}
	faults := slices.DeleteFunc([]chaosFault{
		{"kill", c.kill}, {"kill", c.kill}, {"pause", c.pause}, {"partition", c.partition}, {"partition", c.partition},
		{"outage", c.outage}, {"empty disk", c.emptyDisk}, {"full disk", c.fullDisk}, {"flipped bit", c.flipBit},
		{"replace", c.replace}, {"S3 outage", s3Outage}, {"crashed volume", c.crashVolume}, {"stolen volume", c.stealVolume},
		{"empty metadata", c.emptyMetadata}, {"swapped directories", c.swappedDirectories}, {"outdated directory", c.outdatedDirectory},
		{"nearly full metadata disk", c.nearlyFullMetadata}, {"tiered merge", func() { c.tieredMerge(tier) }},
		{"second cluster", func() { c.secondCluster(tier) }}, {"half-finished upgrade", func() { c.halfUpgraded(released) }},
		{"frozen metadata disk", func() { c.frozenServer(cluster.Meta) }}, {"frozen chunk disk", func() { c.frozenServer(cluster.Chunk) }},
		{"frozen client disk", c.frozenClients}, {"paused busy mount", c.pausedBusyMount},
		{"paused mount, resignation", func() { c.pausedIdleMount(false, false) }}, {"paused mount, killed leader", func() { c.pausedIdleMount(true, false) }},
		{"expired mount, resignation", func() { c.pausedIdleMount(false, true) }}, {"expired mount, killed leader", func() { c.pausedIdleMount(true, true) }},
	}, func(f chaosFault) bool { return !chosen.MatchString(f.name) })
	if len(faults) == 0 {
		t.Fatalf("no fault matches %q", chosen)
	}
	c.run(faults, *chaosDuration)
	if tiers := c.tiers(); tiers.S3 == 0 && *chaosFaults == "" { // a few faults may end before the first block is cold
		t.Errorf("the S3 tier was not used: %+v", tiers)
	}
}
