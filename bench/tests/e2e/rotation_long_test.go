//go:build long

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// Mounts of every kind, and a volume, work through two rotations and a restart of all servers.
func TestKeyRotationWhileMounted(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "ip")
	const remote = "203.0.113.7" // any address but loopback uses TLS
	must(t, "/", "ip", "address", "replace", remote+"/32", "dev", "lo")
	for _, host := range []string{"127.0.0.1", remote} {
		t.Run(host, func(t *testing.T) { rotateWhileMounted(t, host) })
	}
}

func rotateWhileMounted(t *testing.T, host string) {
	g := newEmpty(t)
	c := g.c
	for i := range g.ports {
		g.ports[i] = strings.Replace(g.ports[i], "127.0.0.1", host, 1)
	}
	g.peers = []int{1, 2, 3}
	first, chunkKey := c.Root+"/first.key", c.Root+"/chunk.key"
	copyKey := func(to string) { must(t, "/", "cp", "-p", g.key, to) }
	copyKey(first)
	copyKey(chunkKey)
	start := func() {
		for _, id := range g.peers {
			g.start(cluster.Meta, id, "--copies=1")
		}
		g.pids["chunkserver-1"] = c.Spawn("chunkserver-1", cluster.Chunk, "--id=1", "--listen", g.address(cluster.Chunk, 1),
			"--key", chunkKey, "--data", c.Root+"/chunkserver1", "--peers", g.peerList())
		g.do("status", "--wait")
	}
	start()
	g.createDrive("demo")
	token := func(name string, flags ...string) []string {
		write(t, c.Root+"/"+name, g.do(append([]string{"token", "create", "demo"}, flags...)...))
		return []string{"--servers", g.peerList(), "--token-file", c.Root + "/" + name}
	}
	whole, unused := c.Mount("demo", "key", g.admin()...), token("unused")
	noError(t, os.Mkdir(whole+"/sub", 0o755))
	used := token("used")
	subtree := c.Mount("demo", "subtree", append(used, "--path", "/sub")...)
	large := strings.Repeat("block", 8<<20)
	write(t, whole+"/sub/large", large)
	must(t, subtree, "head", "-c1", "large") // it keeps the proofs of the other blocks
	mounts := []string{whole + "/sub", subtree}
	stale := []string{"--servers", g.peerList(), "--key", first} // a host that never gets the new key
	mounts = append(mounts, c.Mount("demo", "forgotten", stale...)+"/sub")
	g.do("volume", "create", "disk", "--size", "16MiB")
	g.do("volume", "attach", "disk", "m/disk")
	mounts = append(mounts, c.Root+"/m/disk")
	stop := keepBusy(t, subtree, whole+"/sub")

	g.refused("without --finish first", g.admin("cluster", "rotate-key", "--finish")...)
	rotate := func(flags ...string) {
		done := make(chan cluster.Result, 1)
		go func() { done <- c.Run(g.admin(append([]string{"cluster", "rotate-key"}, flags...)...)...) }()
		c.Eventually("the end of the command", func() bool { copyKey(chunkKey); return len(done) > 0 })
		if r := <-done; r.Code != 0 {
			t.Fatal(r)
		}
	}
	g.refused("chunkserver-1", g.admin("cluster", "rotate-key", "--timeout=1s")...)
	rotate()
	c.Do("umount", c.Mount("demo", "overlap", unused...))
	c.Do(append([]string{"drive", "list"}, stale...)...)
	renewed := token("renewed")
	rotate("--finish")
	if read(t, subtree+"/large") != large {
		t.Error("the subtree reads other data")
	}
	g.refused("has been rotated", append([]string{"mount", "demo", t.TempDir()}, unused...)...)
	g.refused("has been rotated", append([]string{"mount", "demo", t.TempDir()}, used...)...) // only its subtree was in use
	g.refused("key", "drive", "list", "--servers", g.peerList(), "--key", first, "--timeout=2s")
	c.Do("umount", c.Mount("demo", "renewed", renewed...))
	rotate()
	rotate("--finish")
	if stop() == 0 {
		t.Error("nothing was written")
	}

	for _, id := range g.peers {
		g.stopServer(cluster.Meta, id)
	}
	g.stopServer(cluster.Chunk, 1)
	g.refused("has been replaced", cluster.Meta, "--id=1", "--listen", g.address(cluster.Meta, 1), "--peers", g.peerList(), "--data=metaserver1", "--key", first)
	start()
	mounts = append(mounts, c.Mount("demo", "again", append(used, "--path", "/sub")...))
	for i, dir := range mounts {
		writeNumbered(t, dir, 1000+i)
		noError(t, checkNumbered(dir, 1000+i))
	}
	g.do("volume", "detach", "disk")
	g.do("fsck")
	if secret := strings.Fields(read(t, first))[0]; strings.Contains(read(t, g.key)+read(t, c.Root+"/metaserver1/cluster.key"), secret) {
		t.Error("the first secret has survived")
	}
}

// A snapshot of the disk keeps the times of creation, by which a copied directory is told.
func TestDiskSnapshotDoesNotOwnTheBucket(t *testing.T) {
	cluster.Need(t, "mkfs.ext4")
	startMinIO(t)
	g := newEmpty(t)
	c := g.c
	must(t, c.Root, "sh", "-ec", "truncate -s 2G original; mkfs.ext4 -q original; mkdir disk")
	start := func(image string) {
		must(t, c.Root, "mount", "-o", "loop", image, "disk")
		g.start(cluster.Meta, 1, "--copies=1", "--data", c.Root+"/disk/meta")
	}
	stop := func() {
		g.stopServer(cluster.Meta, 1)
		must(t, c.Root, "umount", "disk")
	}
	start("original")
	g.start(cluster.Chunk, 1)
	g.do("status", "--wait")
	g.createDrive("demo")
	write(t, c.Root+"/file", fmt.Sprint(numberedContent(0)))
	g.do("cp", "file", "demo:/file")
	g.do("drive", "set", "demo", "--tier", "s3://backups/tier", "--tier-after", "1s")
	g.do("status", "--wait", "--for", "balanced")
	stop()
	start("original") // a restart changes nothing
	g.do("status", "--wait")
	stop()
	must(t, c.Root, "cp", "--sparse=always", "original", "snapshot")
	start("snapshot")
	g.statusSays("on other disks")
	stop()
}
