package diskcache

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/testing/need"
)

const testSize = 4 << 20

// block returns the key and content of the n-th test block.
func block(n, size int) (Key, []byte) {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(n), byte(n >> 8)}).Read(data)
	return Key{Drive: 1, Block: chunk.BlockID{1, byte(n), byte(n >> 8)}}, data
}

// use opens a cache for the duration of fn, so that its writes are done afterwards.
func use(t testing.TB, path string, size int64, fn func(*Cache)) *Cache {
	t.Helper()
	c, err := Open(path, size, 0, obs.NewRegistry(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	fn(c)
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	return c
}

// read checks a range of a block and returns how many bytes had to be fetched.
func read(t testing.TB, c *Cache, k Key, data []byte, off, n int) (fetched int) {
	t.Helper()
	got := make([]byte, n)
	err := c.Through(k, uint32(len(data)), false, func(_ context.Context, _ chunk.BlockID, off uint32, dst []byte) error {
		fetched += copy(dst, data[off:])
		return nil
	})(context.Background(), k.Block, uint32(off), got)
	if err != nil || !bytes.Equal(got, data[off:off+n]) {
		t.Fatalf("%d bytes at %d: wrong data or %v", n, off, err)
	}
	return fetched
}

// readBlocks reads whole blocks and returns how many had to be fetched.
func readBlocks(t testing.TB, c *Cache, from, to, size int) (misses int) {
	t.Helper()
	for n := from; n < to; n++ {
		if k, data := block(n, size); read(t, c, k, data, 0, size) > 0 {
			misses++
		}
	}
	return misses
}

func TestRangesSurviveReopening(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cache", "blocks")
	k, data := block(0, 3*cache.PageSize+17)
	use(t, path, testSize, func(c *Cache) { read(t, c, k, data, 1, len(data)-1) })
	use(t, path, testSize, func(c *Cache) {
		r := rand.New(rand.NewPCG(1, 1))
		for range 50 {
			off := cache.PageSize + r.IntN(len(data)-cache.PageSize)
			if n := read(t, c, k, data, off, 1+r.IntN(len(data)-off)); n != 0 {
				t.Fatalf("%d bytes fetched at %d", n, off)
			}
		}
		if read(t, c, k, data, 1, 10) != 10 {
			t.Error("a page that was read in part is cached")
		}
	})
}

// A short read touches only its own pieces, and a piece is valid only in its own place.
func TestPiecesAreAuthenticatedSeparately(t *testing.T) {
	path := filepath.Join(t.TempDir(), "blocks")
	k, data := block(0, cache.PageSize)
	use(t, path, testSize, func(c *Cache) { read(t, c, k, data, 0, len(data)) })
	use(t, path, testSize, func(c *Cache) {
		first := make([]byte, sealedBytes)
		_, readErr := c.file.ReadAt(first, c.file.ringAt)
		if _, err := c.file.WriteAt(first, c.file.ringAt+sealedBytes); err != nil || readErr != nil {
			t.Fatal(readErr, err)
		}
		for piece, want := range []int{0, pieceBytes, 0} {
			if n := read(t, c, k, data, piece*pieceBytes, pieceBytes); n != want {
				t.Errorf("piece %d: fetched %d bytes, want %d", piece, n, want)
			}
		}
	})
}

func TestOldestPagesAreOverwritten(t *testing.T) {
	const size, batch = 100 << 10, 30 // a batch fills three quarters of the cache
	path := filepath.Join(t.TempDir(), "blocks")
	for i := range 5 {
		use(t, path, testSize, func(c *Cache) { readBlocks(t, c, i*batch, (i+1)*batch, size) })
	}
	use(t, path, testSize, func(c *Cache) {
		if newest, oldest := readBlocks(t, c, 4*batch, 5*batch, size), readBlocks(t, c, 0, batch, size); newest != 0 || oldest != batch {
			t.Errorf("%d of the newest and %d of the oldest blocks missed", newest, oldest)
		}
	})
	for _, want := range []int64{testSize, MinSize} {
		use(t, path, want, func(*Cache) {})
		if info, err := os.Stat(path); err != nil || info.Size() != want || info.Mode().Perm() != 0o600 {
			t.Errorf("file %+v, %v; want %d bytes", info, err, want)
		}
	}
	if _, err := Open(path, MinSize-1, 0, nil, nil); !errs.Is(err, errs.Usage) || errs.HintOf(err) == "" {
		t.Errorf("too small a cache: %v", err)
	}
}

func TestPagesNeedTheirWholeKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "blocks")
	k, data := block(0, 5000)
	// An id that ends in zeros could match the last byte of a record and the unused space after it.
	rand.NewChaCha8([32]byte{1}).Read(k.Block[:])
	use(t, path, testSize, func(c *Cache) { read(t, c, k, data, 0, len(data)) })
	raw, err := os.ReadFile(path)
	if err != nil || bytes.Contains(raw, data[:16]) || bytes.Contains(raw, k.Block[:]) {
		t.Errorf("the file shows data or the block id, or %v", err)
	}
	others := []Key{k, k, k}
	others[0].Cluster[0]++
	others[1].Incarnation[0]++
	others[2].Drive++
	use(t, path, testSize, func(c *Cache) {
		for _, other := range others {
			read(t, c, other, make([]byte, len(data)), 0, len(data))
		}
	})
}

// FuzzDamage overwrites part of the file. Reads stay right, and the cache refills.
func FuzzDamage(f *testing.F) {
	const blocks, size = 4, 5000
	f.Add(uint16(0), bytes.Repeat([]byte{0xff}, 8))              // the write position
	f.Add(uint16(headerBytes), bytes.Repeat([]byte{0xa5}, 4096)) // the index
	f.Add(uint16(10000), []byte("rot"))                          // a record
	f.Fuzz(func(t *testing.T, at uint16, junk []byte) {
		path := filepath.Join(t.TempDir(), "blocks")
		use(t, path, MinSize, func(c *Cache) { readBlocks(t, c, 0, blocks, size) })
		use(t, path, MinSize, func(c *Cache) {
			if _, err := c.file.WriteAt(junk[:min(len(junk), 1<<16)], int64(at)); err != nil {
				t.Fatal(err)
			}
			readBlocks(t, c, 0, blocks, size)
		})
		use(t, path, MinSize, func(c *Cache) { readBlocks(t, c, blocks, blocks+1, size) })
		use(t, path, MinSize, func(c *Cache) {
			if readBlocks(t, c, blocks, blocks+1, size) != 0 {
				t.Error("a new block is not cached")
			}
		})
	})
}

func TestWritersAreKilled(t *testing.T) {
	const env, blocks, size = "DISKCACHE_TEST_FILE", 60, 100 << 10
	if path := os.Getenv(env); path != "" {
		use(t, path, testSize, func(c *Cache) {
			for parent := os.Getppid(); os.Getppid() == parent; {
				readBlocks(t, c, 0, blocks, size)
				fmt.Println("round")
			}
		})
		return
	}
	path := filepath.Join(t.TempDir(), "blocks")
	var writers []*exec.Cmd
	for range 3 {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestWritersAreKilled$")
		cmd.Env = append(os.Environ(), env+"="+path)
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		if line, err := bufio.NewReader(out).ReadString('\n'); line != "round\n" {
			t.Fatalf("writer said %q, %v", line, err)
		}
		writers = append(writers, cmd)
	}
	use(t, path, testSize, func(c *Cache) {
		for _, cmd := range writers {
			readBlocks(t, c, 0, blocks, size)
			if err := cmd.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			err := cmd.Wait()
			if cmd.ProcessState.Exited() {
				t.Errorf("a writer ended by itself: %v", err)
			}
		}
		readBlocks(t, c, 0, blocks, size)
	})
	use(t, path, testSize, func(c *Cache) { readBlocks(t, c, blocks, blocks+5, size) })
	use(t, path, testSize, func(c *Cache) {
		if n := readBlocks(t, c, blocks, blocks+5, size); n != 0 {
			t.Errorf("%d new blocks are not cached", n)
		}
	})
}

// smallDisk mounts a tmpfs of 1 MiB.
func smallDisk(t *testing.T) string {
	dir := t.TempDir()
	need.Admin(t)
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func TestFullDisk(t *testing.T) {
	dir := smallDisk(t)
	// Large pages run into ENOSPC; small ones stop at the reserve.
	for _, size := range []int{cache.PageSize, 20 << 10} {
		path := filepath.Join(dir, "blocks")
		if c := use(t, path, testSize, func(c *Cache) { readBlocks(t, c, 0, 2<<20/size, size) }); c.failures.Value() == 0 {
			t.Errorf("pages of %d bytes: no write failed", size)
		}
		use(t, path, testSize, func(c *Cache) {
			if n := readBlocks(t, c, 0, 3, size); n != 0 {
				t.Errorf("pages of %d bytes: %d of the first missed", size, n)
			}
		})
		var disk unix.Statfs_t
		if err := unix.Statfs(dir, &disk); err != nil || size < cache.PageSize && disk.Bavail == 0 {
			t.Errorf("the cache left no free space, or %v", err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}

// The test takes the place of writeLoop, and its clock advances only while all goroutines wait.
func TestOnlyCostlyPagesWaitForTheDisk(t *testing.T) {
	const pages = 4
	k, data := block(0, pages*cache.PageSize)
	for name, c := range map[string]struct {
		costly    bool
		writeTime time.Duration // of a page
		queued    int
		waited    time.Duration
	}{
		"cheap pages":  {false, maxQueueWait / 10, 0, 0},
		"a slow disk":  {true, maxQueueWait / 10, pages, pages * maxQueueWait / 10},
		"a stuck disk": {true, time.Hour, 0, maxQueueWait},
	} {
		t.Run(name, func(t *testing.T) {
			opened := use(t, filepath.Join(t.TempDir(), "blocks"), testSize, func(*Cache) {})
			f, err := openFile(opened.path, testSize, 0, false)
			if err != nil {
				t.Fatal(err)
			}
			defer f.close()
			synctest.Test(t, func(t *testing.T) {
				full := &Cache{queue: make(chan write, queuePages), hits: opened.hits, misses: opened.misses}
				_ = full.use(f) // there is no old file
				for range queuePages {
					full.queue <- write{}
				}
				go func() {
					for range pages {
						time.Sleep(c.writeTime)
						<-full.queue
					}
				}()
				began, got := time.Now(), make([]byte, len(data))
				err := full.Through(k, uint32(len(data)), c.costly, func(_ context.Context, _ chunk.BlockID, off uint32, dst []byte) error {
					copy(dst, data[off:])
					return nil
				})(t.Context(), k.Block, 0, got)
				if waited := time.Since(began); err != nil || !bytes.Equal(got, data) || waited != c.waited {
					t.Errorf("the read has wrong data, the error %v, or has waited %v instead of %v", err, waited, c.waited)
				}
				time.Sleep(pages * c.writeTime)
				synctest.Wait()
				if queued := len(full.queue) - (queuePages - pages); queued != c.queued {
					t.Errorf("%d pages were queued, want %d", queued, c.queued)
				}
			})
		})
	}
}
