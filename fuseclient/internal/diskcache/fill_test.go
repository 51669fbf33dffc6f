package diskcache

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/cache"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

const runBlock = cache.PageSize + 1000

// fill stores the blocks from to to, calls during for each, and returns how many it fetched.
func fill(t *testing.T, path string, size int64, from, to int, during func()) (int64, error) {
	var runs []Run
	for n := from; n < to; n++ {
		k, data := block(n, runBlock)
		runs = append(runs, Run{Key: k, Len: len(data), Fetch: func(_ context.Context, dst []byte) error {
			copy(dst, data)
			return nil
		}})
	}
	var count atomic.Int64
	err := Fill(t.Context(), path, size, runs, func(_ Run, fetched bool) {
		during()
		if fetched {
			count.Add(1)
		}
	})
	return count.Load(), err
}

func TestFillKeepsEverything(t *testing.T) {
	need.Time(t)
	const size, fits = 64 << 20, 250 // nearly the whole ring, and far more pages than the queue holds
	path := filepath.Join(t.TempDir(), "blocks")
	// The later fills start with the blocks that the ring would overwrite next.
	for _, step := range []struct{ from, to int }{{0, fits}, {0, fits}, {100, 100 + fits}, {50, 50 + fits}} {
		if _, err := fill(t, path, size, step.from, step.to, func() {}); err != nil {
			t.Fatal(step, err)
		}
		use(t, path, Automatic, func(c *Cache) {
			if n := readBlocks(t, c, step.from, step.to, runBlock); n != 0 {
				t.Errorf("%v: %d blocks are missing", step, n)
			}
		})
	}
	if _, err := fill(t, path, MinSize, 0, 5, func() {}); !errs.Is(err, errs.NoSpace) || !strings.Contains(errs.HintOf(err), "--cache-size") {
		t.Errorf("too small a size: %v", err)
	}
	if _, err := fill(t, path, Automatic, 0, 2*fits, func() {}); !errs.Is(err, errs.NoSpace) {
		t.Errorf("too small a file: %v", err)
	}
	if n, err := fill(t, path, Automatic, 280, 300, func() {}); n != 0 || err != nil {
		t.Errorf("after the refusals, %d blocks were fetched again: %v", n, err)
	}
}

func TestRepeatedFillStoresOnlyWhatIsMissing(t *testing.T) {
	const size, blocks = 16 << 20, 50 // more than half of the ring
	path := filepath.Join(t.TempDir(), "blocks")
	f, err := openFile(path, size, 0, true)
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()
	for _, step := range []struct{ to, missing int }{{blocks, blocks}, {blocks, 0}, {blocks + 5, 5}} {
		before, _ := f.head()
		fetched, err := fill(t, path, size, 0, step.to, func() {})
		after, _ := f.head()
		if err != nil || int(fetched) != step.missing || int(after-before) != step.missing*sealedLen(runBlock) {
			t.Errorf("%+v: fetched %d blocks and wrote %d bytes: %v", step, fetched, after-before, err)
		}
	}
}

func TestHugeIndexIsNotPinned(t *testing.T) {
	f, err := openFile(filepath.Join(t.TempDir(), "blocks"), 300<<30, 0, true)
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()
	if f.pinned != nil {
		t.Errorf("%d bytes are locked in memory", len(f.pinned))
	}
}

func TestFillReportsLosses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "blocks")
	if _, err := fill(t, path, testSize, 0, 1, func() { _ = os.Remove(path) }); !errs.Is(err, errs.Again) {
		t.Errorf("deleted file: %v", err)
	}
	displace := func() { use(t, path, testSize, func(c *Cache) { readBlocks(t, c, 1, 20, runBlock) }) }
	if _, err := fill(t, path, testSize, 0, 1, displace); !errs.Is(err, errs.NoSpace) {
		t.Errorf("overwritten pages: %v", err)
	}
	path = filepath.Join(smallDisk(t), "blocks")
	if _, err := fill(t, path, Automatic, 0, 1, func() {}); err == nil || !strings.Contains(err.Error(), "not on a local disk") {
		t.Errorf("automatic size on a tmpfs: %v", err)
	}
	if _, err := fill(t, path, testSize, 0, 10, func() {}); !errs.Is(err, errs.NoSpace) || !strings.Contains(errs.HintOf(err), "free space") {
		t.Errorf("full disk: %v", err)
	}
}

func TestCacheFollowsTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "blocks")
	f, err := openFile(path, MinSize, 0, true)
	if err != nil {
		t.Fatal(err)
	}
	c := &Cache{path: path, size: MinSize, file: f} // without the loop, which calls checkFile
	defer c.use(nil)
	if _, err := fill(t, path, testSize, 0, 1, func() {}); err != nil {
		t.Fatal(err)
	}
	c.checkFile()
	if k, data := block(0, runBlock); c.readPrefix(k, runBlock, 0, data) != runBlock || c.file.size != testSize {
		t.Errorf("the cache has %d bytes, or lacks the block", c.file.size)
	}
}

func TestAutomaticSize(t *testing.T) {
	const mib, gib = 1, 1 << 10
	for _, c := range []struct{ total, free, want uint64 }{
		{1000 * gib, 500 * gib, 10 * gib}, {1000 * gib, 30 * gib, 5 * gib}, {1000 * gib, 9 * gib, 0},
		{20 * gib, 10 * gib, 2 * gib}, {gib, 1000 * mib, 0},
	} {
		got, err := automaticSize(&unix.Statfs_t{Type: unix.EXT4_SUPER_MAGIC, Bsize: 1 << 20, Blocks: c.total, Bavail: c.free}, 0)
		if got != int64(c.want<<20) || (err != nil) != (c.want == 0) {
			t.Errorf("%+v: %d MiB, %v", c, got>>20, err)
		}
	}
}

// The kubelet evicts pods when 15 % of a disk is left.
func TestAutomaticCacheKeepsAShareFree(t *testing.T) {
	for free, wantRoom := range map[uint64]bool{250: true, 190: false} {
		if got := spare(&unix.Statfs_t{Bsize: 1 << 30, Blocks: 1000, Bavail: free}, 20); (got > 0) != wantRoom {
			t.Errorf("with %d of 1000 GiB free, %d GiB are spare", free, got>>30)
		}
	}
	path := filepath.Join(t.TempDir(), "blocks")
	f, err := openFile(path, MinSize, 100, true)
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()
	if _, err := f.WriteAt([]byte{1}, automaticAt); err != nil || !f.inTheWay() {
		t.Errorf("the cache stays on a disk that must be all free: %v", err)
	}
}

func TestImpossibleSizeKeepsTheCache(t *testing.T) {
	path := filepath.Join(smallDisk(t), "blocks")
	if _, err := fill(t, path, testSize, 0, 1, func() {}); err != nil {
		t.Fatal(err)
	}
	wantKept := func(what string, err error) {
		t.Helper()
		if n, again := fill(t, path, testSize, 0, 1, func() {}); err == nil || n != 0 || again != nil {
			t.Errorf("%s: %v; then %d blocks were fetched again: %v", what, err, n, again)
		}
	}
	_, err := fill(t, path, 2*testSize, 0, 10, func() {})
	wantKept("more data than the disk holds", err)

	var limit unix.Rlimit // it stands for the largest file of a filesystem
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 1 << 40, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Setrlimit(unix.RLIMIT_FSIZE, &limit) }()
	_, err = fill(t, path, 1<<41, 0, 1, func() {})
	wantKept("too large a file", err)
}
