//go:build long

package e2e

import (
	"flag"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

var (
	randomSeed   = flag.Uint64("random.seed", 0, "repeat this seed of TestRandomWorkWithNewSeeds")
	randomSeeds  = flag.Int("random.seeds", 10, "how many new seeds TestRandomWorkWithNewSeeds takes")
	randomRounds = flag.Int("random.rounds", 3, "how often a seed runs each action and fault")
	randomOnly   = flag.String("random.only", "", "run only the actions whose names contain this text")
)

func TestRandomWorkWithNewSeeds(t *testing.T) {
	cluster.Need(t, "sqlite3")
	need.Admin(t)
	s3 := startMinIO(t)
	actions := append(slices.Clone(randomActions),
		randomAction{"push to a bucket", func(r *randomRun, _ *randomDrive) { r.pushToBucket(s3) }},
		// A change of the leader may divide a record.
		randomAction{"interrupt long appends", func(r *randomRun, d *randomDrive) { r.interrupt(d, false, startAppends) }})
	actions = slices.DeleteFunc(actions, func(a randomAction) bool { return !strings.Contains(a.name, *randomOnly) })
	run := func(seed uint64) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("repeat with -random.seed=%d", seed)
			c := cluster.New(t, randomCluster())
			for _, dir := range chunkDirs(c) {
				noError(t, os.MkdirAll(dir, 0o700))
				must(t, "/", "mount", "-t", "tmpfs", "-o", "mode=700,"+roomyDisk, "disk", dir)
			}
			r := newRandomRun(t, c, seed)
			r.interruptions, r.shortages = interruptions, append(r.shortages, (*randomRun).fullDisks)
			r.run(actions, *randomRounds)
		})
	}
	if *randomSeed != 0 {
		run(*randomSeed)
		return
	}
	for range *randomSeeds {
		run(1 + rand.Uint64N(1<<32))
	}
}

const roomyDisk = "size=4G"

func chunkDirs(c *cluster.Cluster) (dirs []string) {
	for id := range 3 {
		dirs = append(dirs, fmt.Sprint(c.Data, "/chunkserver-", id+1))
	}
	return dirs
}

// fullDisks shrinks the disks of the chunk servers, and then fills the segments that those have allocated.
func (r *randomRun) fullDisks(d *randomDrive) func() {
	for _, dir := range d.mounts {
		r.do("sync", dir)
	}
	r.c.WaitFor("healthy")
	for _, dir := range chunkDirs(r.c) {
		var st syscall.Statfs_t
		noError(r.t, syscall.Statfs(dir, &st))
		must(r.t, "/", "mount", "-o", fmt.Sprint("remount,size=", int64(st.Blocks-st.Bfree)*st.Bsize+8<<20), dir)
	}
	ballast, file := r.newName("ballast"), r.t.TempDir()+"/file"
	r.do("drive", "create", ballast)
	const smallest, largest = 20 << 10, 16 << 20
	data := r.newBytes(largest)
	// The servers free space meanwhile, so the size grows again after a success.
	for i, size, full := 0, largest, false; !full; i++ {
		noError(r.t, os.WriteFile(file, data[:size], 0o644))
		if result := r.c.Run("cp", file, fmt.Sprint(ballast, ":/", i)); result.Code == 0 {
			size = min(2*size, largest)
		} else {
			wantFailure(r.t, result, "space")
			full, size = size == smallest, max(size/16, smallest)
		}
	}
	r.drive.entries = nil // histories give way to a full disk
	return func() {
		for _, dir := range chunkDirs(r.c) {
			must(r.t, "/", "mount", "-o", "remount,"+roomyDisk, dir)
		}
		r.c.WaitFor("healthy")
		r.do("drive", "delete", ballast)
	}
}

// pushToBucket takes the work in a fork of an imported drive through the bucket, and back into that drive.
func (r *randomRun) pushToBucket(s3 *minioServer) {
	mirror, name := r.newName("mirror"), r.newName("fork")
	bucket := s3.newBucket(r.t, fmt.Sprint("random-", r.Uint64()), true)
	for _, zone := range zones {
		bucket.put(r.t, "set"+zone+"/"+choose(r, specialNames[0]), string(r.newData()))
	}
	r.do("drive", "import", mirror, bucket.url("set"))
	dir := r.c.Mount(mirror, mirror)
	imported := checksumsOf(readTree(r.t, dir))
	r.do("drive", "fork", mirror, name)
	fork := r.open(name, dir)
	for _, zone := range zones {
		r.turn(fork, r.IntN(2), zone)
	}
	push := r.c.Run("drive", "push", name, "--delete")
	if push.Code != 0 {
		r.t.Fatal(push)
	}
	pushed := readTree(r.t, fork.plain)
	want := checksumsOf(pushed)
	for path, sum := range imported {
		if pushed[path].Mode.Type() == fs.ModeSymlink { // a link is not stored, and does not delete the object of its name
			want[path] = sum
		}
		// MinIO does not list the files of a directory that has replaced an object. They must be stored all the same.
		if strings.Contains(push.Stderr, fmt.Sprintf("does not list the objects below %q", "set"+path)) {
			for hidden, sum := range want {
				if strings.HasPrefix(hidden, path+"/") {
					if got := crc32.ChecksumIEEE([]byte(bucket.get(r.t, "set"+hidden))); got != sum {
						r.t.Fatalf("the object of %s has the checksum %d, want %d", hidden, got, sum)
					}
					delete(want, hidden)
				}
			}
		}
	}
	for _, command := range []string{"refresh", "detach"} {
		r.do("drive", command, mirror)
		if got := checksumsOf(readTree(r.t, dir)); !maps.Equal(got, want) {
			r.t.Fatalf("after the %s, the imported drive has\n%v, want\n%v", command, got, want)
		}
	}
	r.check(fork)
	r.discard(fork)
	r.do("umount", dir)
	r.do("drive", "delete", mirror)
}

// checksumsOf returns what a bucket stores of a tree: the contents of its regular files.
func checksumsOf(tree map[string]treeEntry) map[string]uint32 {
	sums := map[string]uint32{}
	for path, e := range tree {
		if e.Mode.IsRegular() {
			sums[path] = e.Checksum
		}
	}
	return sums
}
