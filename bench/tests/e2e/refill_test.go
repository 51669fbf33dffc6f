package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// sampleFiles maps file names to their content.
type sampleFiles map[string][]byte

// storeSamples creates the drive "demo" with files that are stored in blocks.
func storeSamples(t *testing.T, c *cluster.Cluster) sampleFiles {
	t.Helper()
	c.Do("drive", "create", "demo")
	dir := c.Mount("demo", "writer")
	files, random := sampleFiles{}, rand.NewChaCha8([32]byte{2})
	for name, size := range map[string]int{"large": 5 << 20, "medium": 1 << 20, "small": 100_000} {
		files[name] = make([]byte, size)
		random.Read(files[name])
		write(t, filepath.Join(dir, name), string(files[name]))
	}
	c.Do("umount", dir)
	c.WaitFor("healthy")
	return files
}

// verify reads the files through a fresh mount.
func (files sampleFiles) verify(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	dir := c.Mount("demo", "verify")
	for name, want := range files {
		if read(t, filepath.Join(dir, name)) != string(want) {
			t.Errorf("%s has the wrong content", name)
		}
	}
	c.Do("umount", dir)
}

func chunkDir(c *cluster.Cluster, id uint32) string {
	return filepath.Join(c.Data, fmt.Sprint("chunkserver-", id))
}

func awaitProblem(c *cluster.Cluster, cause string) {
	c.Eventually("status with "+cause, func() bool {
		st := c.Status()
		return !st.Healthy && strings.Contains(strings.Join(st.Degraded, "\n"), cause)
	})
}

func TestReplaceEveryChunkDisk(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	files := storeSamples(t, c)
	for id := uint32(1); id <= 3; id++ {
		restart := c.Kill(c.Server(cluster.Chunk, id))
		must(t, c.Root, "rm", "-r", chunkDir(c, id))
		restart()
		c.WaitFor("healthy")
	}
	c.Kill(c.Server(cluster.Chunk, 1))
	c.Kill(c.Server(cluster.Chunk, 2))
	files.verify(t, c)
}

// Nobody reads the damaged copy, which lies in the active segment.
func TestScrubRepairsDamagedCopy(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	files := storeSamples(t, c)
	restart := c.Kill(c.Server(cluster.Chunk, 2)) // without a source the damage stays visible
	restartLast := c.Kill(c.Server(cluster.Chunk, 3))
	damageStored(t, chunkDir(c, 1), files["small"][:64])
	awaitProblem(c, "chunkserver 1 has damaged copies")
	restart()
	restartLast()
	c.WaitFor("healthy")
	c.Kill(c.Server(cluster.Chunk, 2))
	c.Kill(c.Server(cluster.Chunk, 3))
	files.verify(t, c)
}

// damageStored flips a bit of content in the segment that stores it.
func damageStored(t *testing.T, dir string, content []byte) {
	t.Helper()
	if !damageIfStored(t, dir, content) {
		t.Fatalf("no segment of %s stores the content", dir)
	}
}

func damageIfStored(t *testing.T, dir string, content []byte) bool {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(dir, "seg-*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range segments {
		stored, _ := os.ReadFile(name) // a running server may have removed it
		if at := bytes.Index(stored, content); at >= 0 {
			f, err := os.OpenFile(name, os.O_WRONLY, 0)
			if err != nil {
				t.Fatal(err)
			}
			_, err = f.WriteAt([]byte{content[0] ^ 1}, int64(at))
			if err = errors.Join(err, f.Close()); err != nil {
				t.Fatal(err)
			}
			return true
		}
	}
	return false
}

// The only chunk server starts without its disk, as after a failed mount at boot.
func TestOnlyDiskGoneAndBack(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	files := storeSamples(t, c)
	c.Do("down")
	must(t, c.Root, "mv", chunkDir(c, 1), "disk")
	c.Up()
	awaitProblem(c, "without an intact copy")
	if _, err := os.ReadFile(c.Mount("demo", "a") + "/small"); !errors.Is(err, syscall.EIO) {
		t.Errorf("reading a lost block: %v, want EIO", err)
	}
	c.Do("down")
	must(t, c.Root, "rm", "-r", chunkDir(c, 1))
	must(t, c.Root, "mv", "disk", chunkDir(c, 1))
	c.Up()
	c.WaitFor("healthy")
	files.verify(t, c)
}
