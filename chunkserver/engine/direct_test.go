package engine

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/internal/ranges"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestJoinedChecksums(t *testing.T) {
	for _, size := range []int{1, page, page + 1, chunk.SumStride, 3*chunk.SumStride - 1} {
		b := chunktest.Block(1, size)
		pages, bad := verifyStrides(b.Data, b.Sums)
		if bad >= 0 || len(pages) != size/page {
			t.Fatalf("%d bytes: stride %d is bad; %d pages", size, bad, len(pages))
		}
		for i, sum := range pages { // as earlier releases compute a stored page checksum
			if seed := b.Sums[0]; joinPage(seed, sum) != crc32.Update(seed, castagnoli, b.Data[i*page:][:page]) {
				t.Errorf("%d bytes: page %d differs", size, i)
			}
		}
		b.Data[size-1] ^= 1
		if _, bad := verifyStrides(b.Data, b.Sums); bad != len(b.Sums)-1 {
			t.Errorf("%d bytes: a flipped bit in the last stride was found in %d", size, bad)
		}
	}
}

func runProgram(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// mountDisk returns an ext4 filesystem with this sector size and its image, or for 0 a filesystem without direct I/O.
func mountDisk(t *testing.T, sectorSize int) (dir, image string) {
	need.Loop(t)
	need.Programs(t, "losetup", "mkfs.ext4")
	dir, image = t.TempDir(), t.TempDir()+"/image"
	if sectorSize == 0 {
		runProgram(t, "mount", "-t", "ramfs", "none", dir)
	} else {
		runProgram(t, "mkfs.ext4", "-q", "-b", "4096", image, "200M")
		device := runProgram(t, "losetup", "--find", "--show", "--sector-size", fmt.Sprint(sectorSize), image)
		defer runProgram(t, "losetup", "--detach", device) // takes effect at the unmount
		runProgram(t, "mount", device, dir)
	}
	t.Cleanup(func() { runProgram(t, "umount", "--lazy", dir) })
	return dir, image
}

// roomyFS has space, which ramfs does not report.
type roomyFS struct{ disk.OS }

func (roomyFS) Usage(string) (disk.Usage, error) {
	return disk.Usage{Total: 1 << 40, Free: 1 << 39}, nil
}

func TestDirectIOOnEachKindOfDisk(t *testing.T) {
	for _, align := range alignments {
		t.Run(fmt.Sprint(align), func(t *testing.T) {
			dir, image := mountDisk(t, align)
			s, rng := mustOpen(t, testConfig(roomyFS{}, dir+"/store")), rand.New(rand.NewPCG(1, 2))
			blocks := make([]chunk.Block, 24)
			var puts sync.WaitGroup
			for i := range blocks {
				blocks[i] = chunktest.Block(uint64(i+1), []int{1 << 20, 1 + rng.IntN(1<<20), 1 + rng.IntN(9000)}[i%3])
				puts.Go(func() { chunktest.MustPut(t, s, blocks[i]) })
			}
			puts.Wait()
			wantAll := func(s *Store) {
				for range 20 {
					var reads []*ranges.Read
					for _, b := range blocks {
						off := rng.IntN(len(b.Data))
						reads = append(reads, &ranges.Read{ID: b.ID, Off: uint32(off), Dst: make([]byte, 1+rng.IntN(min(len(b.Data)-off, 5*page)))})
					}
					s.ReadRanges(reads)
					for i, r := range reads {
						if !r.Done && i%3 == 0 || r.Done && (!bytes.HasPrefix(blocks[i].Data[r.Off:], r.Dst) || r.Sum != crc(r.Dst)) {
							t.Fatalf("block %d: %d bytes at %d are wrong; done: %v", i, len(r.Dst), r.Off, r.Done)
						}
					}
				}
				for i, b := range blocks {
					if got, err := chunk.Get(t.Context(), s, chunktest.Grant(), b.ID, 0, uint32(len(b.Data))); !bytes.Equal(got, b.Data) {
						t.Fatalf("block %d is wrong: %v", i, err)
					}
				}
			}
			wantAll(s)
			if got := s.align.get(); got != align {
				t.Errorf("the store uses the alignment %d", got)
			}
			text := mixedBlock(100, 1<<20+1)
			chunktest.MustPut(t, s, text)
			for s.CompressUpTo(s.LogEnd(), nil); statusOf(t, s).Saved == 0; {
				time.Sleep(time.Millisecond)
			}
			s.CompressUpTo(LogPosition{}, nil)
			wantRanges(t, s, text, rng)
			blocks = append(blocks, text)
			if align == 0 {
				return
			}
			// A copy of the image lacks all that is only in the page cache, as after a power cut.
			after := t.TempDir()
			s.fillMu.Lock() // or the filesystem might change during the copy
			runProgram(t, "cp", image, image+".cut")
			s.fillMu.Unlock()
			runProgram(t, "mount", "-o", "loop", image+".cut", after)
			t.Cleanup(func() { runProgram(t, "umount", "--lazy", after) })
			recovered := mustOpen(t, testConfig(roomyFS{}, after+"/store"))
			for i, b := range blocks {
				if got, err := chunk.Get(t.Context(), recovered, chunktest.Grant(), b.ID, 0, uint32(len(b.Data))); !bytes.Equal(got, b.Data) {
					t.Errorf("after the power cut, block %d is wrong: %v", i, err)
				}
			}
		})
	}
}

// The test damages the disk beneath the filesystem, which only a read that bypasses the page cache can notice.
func TestOnlyPopularRangesComeFromMemory(t *testing.T) {
	dir, image := mountDisk(t, sector)
	s, b := mustOpen(t, testConfig(disk.OS{}, dir+"/store")), chunktest.Block(1, 1<<20)
	chunktest.MustPut(t, s, b)
	read := func(off uint32) error {
		_, err := chunk.Get(t.Context(), s, chunktest.Grant(), b.ID, off, page)
		return err
	}
	const popular, other = 100 * page, 200 * page
	if err := errors.Join(read(popular), read(popular)); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(image)
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(image, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	damage := func(off int) {
		if _, err := file.WriteAt([]byte{b.Data[off] ^ 1}, int64(bytes.Index(content, b.Data[off:][:sector]))); err != nil {
			t.Fatal(err)
		}
	}
	damage(popular)
	if err := read(popular); err != nil {
		t.Errorf("the third read of a range went to the disk: %v", err)
	}
	if r, _ := s.ScrubActive(t.Context()); len(r.Bad) != 1 {
		t.Errorf("the scrub has missed damage beneath the page cache: %+v", r)
	}
	damage(other)
	chunktest.WantKind(t, read(other), errs.Corrupt)
}
