//go:build long

package e2e

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

// The fixed reserves of docs/operations/compaction.md, in MiB.
const chunkReserve, metaReserve = 448, 80

// mirroredFile is a file on a mount and its expected content.
type mirroredFile struct {
	*os.File
	t    *testing.T
	want []byte
}

func newMirroredFile(t *testing.T, path string, size int) *mirroredFile {
	file, err := os.Create(path)
	noError(t, err)
	t.Cleanup(func() { file.Close() })
	f := &mirroredFile{file, t, make([]byte, size)}
	f.overwrite(0, size)
	noError(t, f.Sync())
	return f
}

func (f *mirroredFile) overwrite(off, n int) {
	rand.Read(f.want[off : off+n])
	_, err := f.WriteAt(f.want[off:off+n], int64(off))
	noError(f.t, err)
}

func (f *mirroredFile) overwritePages(n int) {
	for range n {
		f.overwrite(mathrand.IntN(len(f.want)/4096)*4096, 4096)
	}
	noError(f.t, f.Sync())
}

func (f *mirroredFile) verify(dir string) {
	if name := filepath.Join(dir, filepath.Base(f.Name())); read(f.t, name) != string(f.want) {
		f.t.Errorf("%s has wrong content", name)
	}
}

// spaceUse is the space of one copy, in MiB.
type spaceUse struct{ blocks, segments, metadata float64 }

func allocatedMiB(dir string) (n float64) {
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var st syscall.Stat_t
		if syscall.Stat(path, &st) == nil { // files come and go
			n += float64(st.Blocks) / 2048
		}
		return nil
	})
	return n
}

func rewrittenMiB(t *testing.T, c *cluster.Cluster) float64 {
	_, text := scrape(t, "http://"+c.Leader().Address+"/metrics", "")
	n, err := strconv.ParseFloat(valuesOf(text)[`agentdrive_meta_compaction_written_bytes_total{group="1"}`], 64)
	noError(t, err)
	return n / (1 << 20)
}

func measureSpace(t *testing.T, c *cluster.Cluster) spaceUse {
	var status struct {
		Servers []struct {
			Role  string
			Space struct{ Live, Saved float64 }
		}
	}
	noError(t, json.Unmarshal([]byte(c.Run("status", "--json").Stdout), &status))
	use := spaceUse{segments: allocatedMiB(c.Data + "/chunkserver-1"), metadata: allocatedMiB(c.Data + "/metaserver-1/group-1")}
	for _, s := range status.Servers {
		if s.Role == cluster.Chunk {
			use.blocks = max(use.blocks, (s.Space.Live+s.Space.Saved)/(1<<20))
		}
	}
	return use
}

// Compaction has a share of a server's time, so it takes longer beside other clusters.
const idleCompaction, busyCompaction = 2 * time.Minute, 10 * time.Minute

func (u spaceUse) inBounds(live float64) bool {
	return u.blocks >= live-1 && u.blocks <= 1.25*live+2 && u.segments <= 1.5*live+chunkReserve+1 && u.metadata <= metaReserve
}

// awaitCompaction lets the cluster settle after a workload, and checks that the space is in bounds within limit.
func awaitCompaction(t *testing.T, c *cluster.Cluster, limit time.Duration) {
	before, began := measureSpace(t, c), time.Now()
	time.Sleep(idleCompaction)
	got, live := measureSpace(t, c), float64(c.Status().Drives[0].Bytes)/(1<<20)
	for !got.inBounds(live) && time.Since(began) < limit {
		time.Sleep(10 * time.Second)
		got = measureSpace(t, c)
	}
	t.Logf("%.0f MiB live; blocks, segments, metadata: %.0f, after %.0f s %.0f; %.0f rewritten", live, before, time.Since(began).Seconds(), got, rewrittenMiB(t, c))
	if !got.inBounds(live) {
		t.Error("the space is out of bounds")
	}
}

func TestCompactionAfterOverwrites(t *testing.T) {
	cluster.Need(t)
	t.Parallel()
	c := start(t, 1)
	dir := c.Mount("demo", "a")
	f := newMirroredFile(t, dir+"/fragmented", 128<<20)
	f.overwritePages(768 << 20 / 4096)
	awaitCompaction(t, c, busyCompaction)
	newMirroredFile(t, dir+"/fresh", 128<<20)
	var ratios []float64
	for i := range 7 {
		dir = c.Mount("demo", fmt.Sprint("reader", i))
		var took [2]float64
		for _, j := range []int{i % 2, 1 - i%2} {
			file, err := os.Open(dir + []string{"/fresh", "/fragmented"}[j])
			noError(t, err)
			began := time.Now()
			_, err = io.Copy(io.Discard, file)
			took[j] = time.Since(began).Seconds()
			noError(t, err)
			file.Close()
		}
		ratios = append(ratios, took[0]/took[1])
	}
	slices.Sort(ratios)
	t.Logf("read speed relative to a fresh file: %.2f", ratios)
	f.verify(dir)
}

func TestCompactionAfterDeletions(t *testing.T) {
	cluster.Need(t)
	t.Parallel()
	c := start(t, 1)
	dir := c.Mount("demo", "a")
	writeAndThinOut(t, dir, 20_000, func() { c.Do("sync", dir) })
	awaitCompaction(t, c, busyCompaction)
	verifyThinnedOut(t, c.Mount("demo", "b"), 20_000)
}

func numberedFile(i int) (name, content string) {
	return fmt.Sprintf("/d%d/f%d", i/200, i), strings.Repeat(fmt.Sprintf("%8d", i), 1024)
}

// writeAndThinOut writes n files of 8 KiB and deletes nine of each ten.
func writeAndThinOut(t *testing.T, dir string, n int, sync func()) {
	for i := range n {
		name, content := numberedFile(i)
		write(t, dir+name, content)
	}
	time.Sleep(2 * time.Second) // files share blocks when they are written back by age
	sync()
	for i := range n {
		if i%10 != 0 {
			name, _ := numberedFile(i)
			noError(t, os.Remove(dir+name))
		}
	}
}

// verifyThinnedOut bypasses the page cache, so that the mount uses its extent maps.
func verifyThinnedOut(t *testing.T, dir string, n int) {
	for i := 0; i < n; i += 10 {
		name, content := numberedFile(i)
		if must(t, "/", "dd", "iflag=direct", "bs=8k", "if="+dir+name) != content {
			t.Fatalf("%s has wrong content", dir+name)
		}
	}
}

func TestCompactionAfterSyncedAppends(t *testing.T) {
	cluster.Need(t)
	t.Parallel()
	c := start(t, 1)
	f := newMirroredFile(t, c.Mount("demo", "a")+"/log", 0)
	f.want = make([]byte, 20_000*8192)
	for off := 0; off < len(f.want); off += 8192 {
		f.overwrite(off, 8192)
		noError(t, f.Sync())
	}
	awaitCompaction(t, c, busyCompaction)
	f.verify(c.Mount("demo", "b"))
}

// Each flush also writes a page that is never written again, so that no block dies
// by itself. The leader is killed twice while it compacts.
func TestCompactionUnderEndlessOverwrites(t *testing.T) {
	cluster.Need(t)
	t.Parallel()
	const size, flushes, perSecond = 32 << 20, 1440, 8 // 4 MiB/s for three minutes
	c := start(t, 3)
	f := newMirroredFile(t, c.Mount("demo", "a")+"/disk", size)
	var peaks [6]float64
	kills, rewritten := 0, 0.0
	tick := time.NewTicker(time.Second / perSecond)
	defer tick.Stop()
	for i := range flushes {
		<-tick.C
		f.overwrite(i*4*4096, 4096)
		for range 127 {
			f.overwrite((4*mathrand.IntN(size/4/4096)+1+mathrand.IntN(3))*4096, 4096)
		}
		noError(t, f.Sync())
		peak := &peaks[i*len(peaks)/flushes]
		if i%(2*perSecond) == 0 {
			*peak = max(*peak, measureSpace(t, c).blocks)
		}
		if kills < 2 && i > (kills+1)*flushes/4 {
			last := rewritten
			if rewritten = rewrittenMiB(t, c); last > 0 && rewritten > last {
				c.Kill(c.Leader())
				c.WaitFor("healthy")
				kills, rewritten = kills+1, 0
			}
		}
	}
	t.Logf("%d MiB written; peak MiB in blocks for each sixth of the run: %.0f", flushes/2, peaks)
	if kills != 2 || slices.Max(peaks[:]) > 450 {
		t.Errorf("%d kills; want 2, and at most 450 MiB", kills)
	}
	awaitCompaction(t, c, busyCompaction)
	f.verify(c.Mount("demo", "b"))
}

// This test does not run in parallel. It leaves the largest backlog, and compaction rests longer on a busy machine.
func TestCompactionOfASparseFile(t *testing.T) {
	cluster.Need(t)
	const size, writes = 10 << 30, 100_000
	c := start(t, 1)
	f := newMirroredFile(t, c.Mount("demo", "a")+"/disk", 0)
	noError(t, f.Truncate(size))
	page := func(i int) []byte {
		b := make([]byte, 4096)
		mathrand.NewChaCha8([32]byte{byte(i), byte(i >> 8), byte(i >> 16)}).Read(b)
		return b
	}
	last, began := map[int64]int{}, time.Now()
	for i := range writes {
		off := mathrand.Int64N(size/4096) * 4096
		_, err := f.WriteAt(page(i), off)
		noError(t, err)
		noError(t, f.Sync())
		last[off] = i
		if (i+1)%(writes/10) == 0 {
			t.Logf("%.0f synced writes/s, %.0f MiB rewritten", writes/10/time.Since(began).Seconds(), rewrittenMiB(t, c))
			began = time.Now()
		}
	}
	awaitCompaction(t, c, idleCompaction)
	if n := rewrittenMiB(t, c); n > 1.5*writes/256 {
		t.Errorf("%.0f MiB rewritten for %d written", n, writes/256)
	}
	file, err := os.Open(c.Mount("demo", "b") + "/disk")
	noError(t, err)
	defer file.Close()
	got := make([]byte, 4096)
	for off, i := range last {
		if i%20 != 0 {
			continue
		}
		_, err := file.ReadAt(got, off)
		noError(t, err)
		if !slices.Equal(got, page(i)) {
			t.Fatalf("wrong content at %d", off)
		}
	}
}

// Subtree mounts of the release and of this version read files whose blocks were
// deleted under their leases, while a chunk server does not answer.
func TestCompactionUnderKeptMaps(t *testing.T) {
	cluster.Need(t)
	t.Parallel()
	released, program := buildRelease(t, releases[0]), filepath.Join(t.TempDir(), "agentdrive")
	install := func(bin string) { must(t, "/", "cp", "--remove-destination", bin, program) }
	install(binary)
	c := cluster.Start(t, cluster.Options{Bin: program, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "demo")
	var mounts []string
	for i, bin := range []string{released, binary} {
		install(bin)
		dir := c.Mount("demo", fmt.Sprint(i), "--path", fmt.Sprint("/sub", i))
		writeAndThinOut(t, dir, 1000, func() { c.Do("sync", dir) })
		mounts = append(mounts, dir)
	}
	awaitCompaction(t, c, busyCompaction)
	stopped := c.Server(cluster.Chunk, 2)
	c.Signal(stopped, syscall.SIGSTOP)
	defer c.Signal(stopped, syscall.SIGCONT)
	for _, dir := range mounts {
		verifyThinnedOut(t, dir, 1000)
	}
}
