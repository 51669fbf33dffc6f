//go:build long

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// storedBytes sums the live bytes of the chunk servers that answer, before compression.
func (g *growing) storedBytes() (sum uint64) {
	var list struct {
		Servers []struct {
			Role  string
			Space struct{ Live, Saved uint64 }
		}
	}
	noError(g.t, json.Unmarshal([]byte(g.do("server", "list", "--json")), &list))
	for _, s := range list.Servers {
		if s.Role == cluster.Chunk {
			sum += s.Space.Live + s.Space.Saved
		}
	}
	return sum
}

func (g *growing) killServer(role string, id int) {
	pid := g.pids[fmt.Sprintf("%s-%d", role, id)]
	noError(g.t, syscall.Kill(pid, syscall.SIGKILL))
	g.c.Gone(pid)
}

// startChunkServers forms a cluster of one metadata server and n chunk servers, in three racks.
func startChunkServers(t testing.TB, n int) *growing {
	g := newEmpty(t)
	g.start(cluster.Meta, 1, "--copies", "3")
	for id := 1; id <= n; id++ {
		g.startInRack(id)
	}
	g.c.Eventually("all servers", func() bool { return strings.Count(g.c.Run(g.admin("server", "list")...).Stdout, " up ") == n+1 })
	g.do("status", "--wait")
	g.do("drive", "create", "demo")
	return g
}

func (g *growing) startInRack(id int) { g.start(cluster.Chunk, id, "--rack", fmt.Sprint("rack", id%3)) }

func TestCopyOfColdFileOutlivesItsFork(t *testing.T) {
	cluster.Need(t)
	startMinIO(t)
	g := startChunkServers(t, 3)
	file, content := t.TempDir()+"/file", strings.Repeat("0123456789", 800_000)
	write(t, file, content)
	g.do("drive", "fork", "demo", "cold")
	g.do("cp", file, "cold:/file")
	g.c.Eventually("the servers report the file", func() bool { return g.storedBytes() > 0 })
	g.do("drive", "set", "cold", "--tier", "s3://backups/cold/", "--tier-after", "1s")
	g.c.Eventually("the file is in S3", func() bool { return g.storedBytes() == 0 })
	wantOutput(t, g.c.Run(g.admin("cp", "cold:/file", "demo:/file")...), "7.6 MiB shared")
	g.do("drive", "delete", "cold")
	g.do("fsck")
	if g.do("cat", "demo:/file") != content {
		t.Error("the copy differs")
	}
}

// The procedures of docs/operations/tiers.md, with a real S3 server. One mount is of the first
// release, and no mount has S3 credentials.
func TestColdTiers(t *testing.T) {
	cluster.Need(t)
	released, s3 := buildRelease(t, releases[0]), startMinIO(t)
	g := startChunkServers(t, 6)
	c, source := g.c, t.TempDir()
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	const size = 6 * (8<<20 + 70_001)
	must(t, source, "sh", "-c", "for i in 0 1 2 3 4 5; do head -c $((8388608 + 70001)) /dev/urandom >$i; done")
	current, old := c.Mount("demo", "current", g.admin()...), c.Root+"/m/released"
	noError(t, os.Mkdir(old, 0o755))
	must(t, "/", append([]string{released}, g.admin("mount", "demo", old, "--data", c.Data)...)...)
	must(t, source, "sh", "-c", `cp * "$0" && sync "$0"/*`, current)
	must(t, old, "sh", "-c", "for i in *; do head -c 1 $i; done >/dev/null") // it keeps the extent maps
	unread := 0
	verify := func(dirs ...string) {
		t.Helper()
		for _, dir := range append(dirs, c.Mount("demo", fmt.Sprint("fresh", unread), g.admin()...)) {
			must(t, source, "cmp", fmt.Sprint(unread), fmt.Sprint(dir, "/", unread))
		}
		unread++
	}

	g.refused("only 6 qualify", g.admin("drive", "set", "demo", "--erasure", "6+2")...)
	g.refused("at most 1 in one zone, rack or host", g.admin("drive", "set", "demo", "--erasure", "5+1")...)
	g.refused("does not exist", g.admin("drive", "set", "demo", "--tier", "s3://absent")...)
	g.do("drive", "set", "demo", "--erasure", "4+2", "--cold-after", "1s")
	c.Eventually("deletion of the copies", func() bool { return g.storedBytes() < size*16/10 })
	t.Logf("4+2 stores %.3f bytes per byte\n%s", float64(g.storedBytes())/size, g.do("status"))
	verify(old)
	g.killServer(cluster.Chunk, 1) // a whole rack
	g.killServer(cluster.Chunk, 4)
	verify(old)
	t.Setenv("AWS_ACCESS_KEY_ID", minioUser)
	must(t, c.Root, "rm", "-r", "chunkserver1")
	g.startInRack(1)
	g.startInRack(4)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	g.do("status", "--wait")
	g.do("fsck")

	g.do("drive", "set", "demo", "--tier", "s3://backups/cold data/", "--tier-after", "2s")
	c.Eventually("deletion of the shards", func() bool { return g.storedBytes() == 0 })
	if tiers := g.tiers(); tiers != (tierBytes{S3: size}) {
		t.Errorf("%+v", tiers)
	}
	verify(old)
	g.do("fsck")
	g.do("backup", t.TempDir())

	s3.stop()
	if r := c.Run(g.admin("status")...); r.Code == 0 || !strings.Contains(r.Stdout, "cannot read s3://backups/cold data") {
		t.Errorf("during an S3 outage: %v", r)
	}
	waiting := make(chan error)
	go func() { waiting <- try(source, "cmp", "5", old+"/5") }()
	select {
	case err := <-waiting:
		t.Fatalf("a read did not wait for S3: %v", err)
	case <-time.After(3 * time.Second):
	}
	s3.start()
	noError(t, <-waiting)

	objects := "cold data/" + g.clusterID() + "/1/"
	before := len(s3.objects(objects))
	must(t, current, "rm", "0")
	c.Eventually("deletion of a file's objects", func() bool { return len(s3.objects(objects)) < before })
	g.do("drive", "set", "demo", "--tier", "none", "--erasure", "none")
	g.do("status", "--wait", "--for", "balanced")
	c.Eventually("an empty bucket", func() bool { return len(s3.objects(objects)) == 0 })
	s3.stop()
	verify(old)
	g.do("status")
	g.do("fsck")
}

func TestColdBlocksAreCompacted(t *testing.T) {
	cluster.Need(t)
	const size = 64 << 20
	g := startChunkServers(t, 6)
	dir, local := g.c.Mount("demo", "a", g.admin()...), t.TempDir()
	must(t, local, "sh", "-c", `head -c 64M /dev/urandom >file && cp file "$0" && sync "$0/file"`, dir)
	g.do("drive", "set", "demo", "--erasure", "4+2", "--cold-after", "1s")
	g.c.Eventually("erasure coding", func() bool { return g.tiers().Erasure == size })
	for _, in := range []string{dir, local} { // an eighth of each block stays
		must(t, in, "sh", "-c", "for i in $(seq 0 63); do fallocate --punch-hole --offset ${i}M --length 896K file; done")
	}
	for deadline := time.Now().Add(5 * time.Minute); g.storedBytes() > size/2; time.Sleep(time.Second) {
		if time.Now().After(deadline) {
			t.Fatalf("%d bytes are stored for %d live ones", g.storedBytes(), size/8)
		}
	}
	must(t, local, "cmp", "file", g.c.Mount("demo", "b", g.admin()...)+"/file")
	g.do("fsck")
}

func TestVolumeInS3(t *testing.T) {
	cluster.Need(t, "qemu-io")
	startMinIO(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	if tiers := checkVolumeTiers(t, c, "--tier", "s3://backups/volumes"); tiers != (tierBytes{S3: 2 << 20}) {
		t.Errorf("%+v", tiers)
	}
}
