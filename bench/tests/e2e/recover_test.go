package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

func TestRecoverFromTheLastMetadataServer(t *testing.T) {
	cluster.Need(t)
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

// awaitWitness waits until the chunk server has seen all that a group has committed.
func (g *growing) awaitWitness(group uint32) {
	key, err := trust.Load(g.key)
	noError(g.t, err)
	mc, err := metaclient.New(metaclient.Config{Servers: strings.Split(g.peerList(), ","), Network: rpc.TCP{}, Key: key})
	noError(g.t, err)
	defer mc.Close()
	var applied uint64
	for _, address := range mc.Servers() {
		var server meta.ServerReply
		if mc.At(g.t.Context(), address, meta.CallServer, &meta.Empty{}, &server) == nil {
			applied = max(applied, server.Groups[group].Applied)
		}
	}
	g.c.Eventually("the chunk server has seen the changes", func() bool {
		var positions map[uint32]chunk.Position
		b, _ := os.ReadFile(g.c.Root + "/chunkserver1/positions.json")
		return json.Unmarshal(b, &positions) == nil && positions[group].Index >= applied
	})
}

// The survivor has missed a file, a drive and a revocation, and the lost servers turn up again.
func TestRecoverStartsANewIncarnation(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	c := g.c
	g.createDrive("demo")
	token := c.Root + "/token"
	write(t, token, g.do("token", "create", "demo", "--labels", "agent=red"))
	old := c.Mount("demo", "old", g.admin()...)
	g.do("server", "lead", "metaserver-1")
	writeNumbered(t, old, 0)
	if out := g.do("cluster", "recover", "--force"); !strings.Contains(out, "nothing to recover") {
		t.Errorf("a healthy cluster: %s", out)
	}
	c.Do("key", "other.key")
	g.refused("another cluster's key", "cluster", "recover", "--servers", g.peerList(), "--key", "other.key")
	g.stopServer(cluster.Meta, 1)
	writeNumbered(t, old, 1)
	lostFile, err := os.OpenFile(old+"/1", os.O_RDWR, 0)
	noError(t, err)
	defer lostFile.Close()
	forgotten := g.createDrive("forgotten")
	g.do("token", "revoke", "demo", "--labels", "agent=red")
	g.awaitWitness(0)
	g.awaitWitness(1)
	g.stopServer(cluster.Meta, 2)
	g.stopServer(cluster.Meta, 3)
	must(t, c.Root, "sh", "-ec", "mv metaserver2 old2; mv metaserver3 old3")
	g.start(cluster.Meta, 2, "--copies=1")
	c.Eventually("the refusal", func() bool {
		return strings.Contains(c.Run(g.admin("cluster", "recover", "--force")...).Stderr, "has the data of group 0")
	})
	g.start(cluster.Meta, 1, "--copies=1")

	var r cluster.Result
	c.Eventually("a plan", func() bool { r = c.Run(g.admin("cluster", "recover")...); return r.Stdout != "" })
	if r.Code == 0 || strings.Count(r.Stdout, "there are at least") != 2 || !strings.Contains(r.Stdout, "demo) continues from metaserver-1") {
		t.Fatal(r)
	}
	g.do("cluster", "recover", "--force")
	if id := g.createDrive("new"); id <= forgotten {
		t.Errorf("a new drive has the id %d", id)
	}
	g.refused("before the cluster was recovered", "mount", "demo", t.TempDir(), "--servers", g.peerList(), "--token-file", token)
	fresh := c.Mount("demo", "fresh", g.admin()...)
	writeNumbered(t, fresh, 2) // may get the inode number of the lost file
	if _, err := lostFile.WriteAt([]byte("stray"), 0); err == nil && lostFile.Sync() == nil {
		t.Error("the handle of a lost file works")
	}
	lostFile.Close()
	c.Eventually("the mount ends", func() bool { // when it is refused a new session, too
		return strings.Contains(c.Run(g.admin("mount", "demo", old)...).Stderr, "unmount it first")
	})
	g.refused("went back to an older state", "umount", old)
	g.start(cluster.Meta, 3, "--copies=1")
	c.Eventually("three voters", func() bool {
		return try(c.Root, "sh", "-c", "grep true metaserver2/join.json && grep true metaserver3/join.json") == nil
	})
	g.do("status", "--wait")
	g.awaitWitness(0)

	// The lost servers have a majority among themselves, and reach only the chunk server.
	for _, id := range g.peers {
		g.stopServer(cluster.Meta, id)
	}
	g.start(cluster.Meta, 2, "--data", c.Root+"/old2")
	g.start(cluster.Meta, 3, "--data", c.Root+"/old3")
	c.Eventually("an outdated leader stops", func() bool {
		return strings.Contains(read(t, c.Root+"/metaserver-2.log")+read(t, c.Root+"/metaserver-3.log"), "was recovered without this server, so")
	})
	for _, id := range []int{2, 3} {
		pid := g.pids[fmt.Sprint("metaserver-", id)]
		_ = syscall.Kill(pid, syscall.SIGKILL) // one of them has ended
		c.Gone(pid)
	}
	for _, id := range g.peers {
		g.start(cluster.Meta, id, "--copies=1")
	}
	for _, n := range []int{0, 2} {
		noError(t, checkNumbered(fresh, n))
	}
	g.do("status", "--wait")
	g.do("fsck", "--repair", "--allow-mass-delete")
}

// A mount that syncs often has its last writes only in its write log, which the chunk servers still have.
func TestRecoverReplaysWriteLogs(t *testing.T) {
	cluster.Need(t)
	g := newSpread(t, 3, 1)
	c := g.c
	g.createDrive("demo")
	g.do("server", "lead", "metaserver-3")
	dir, _ := g.guest("a")
	const record = 2000
	var synced atomic.Int64
	stopped := make(chan error, 1)
	go func() {
		f, err := os.Create(dir + "/log")
		for err == nil {
			if _, err = f.Write(make([]byte, record)); err == nil {
				err = f.Sync()
			}
			if err == nil {
				synced.Add(1)
			}
		}
		stopped <- errors.Join(err, f.Close())
	}()
	c.Eventually("synced writes", func() bool { return synced.Load() > 200 })
	for _, id := range []int{1, 2} {
		noError(t, syscall.Kill(g.pids[fmt.Sprint("metaserver-", id)], syscall.SIGKILL))
	}
	c.Eventually("the loss of the majority", func() bool { return c.Run(g.admin("cluster", "recover")...).Code != 0 })
	if out := g.do("cluster", "recover", "--force"); strings.Contains(out, "write log") {
		t.Errorf("the recovery reports a loss: %s", out)
	}
	t.Log("the writer ended with: ", <-stopped)
	if have := int64(len(g.do("cat", "demo:/log")) / record); have < synced.Load() {
		t.Errorf("%d of %d synced records are left", have, synced.Load())
	}
}
