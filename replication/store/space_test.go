package store

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// smallDisk is a store on a filesystem of its own, on which writing too much is SIGBUS.
type smallDisk struct {
	*Store
	t    *testing.T
	root string
}

const (
	smallFloor = 4 * MinMemTable
	bulkPairs  = 600 // of 64 KiB
)

// newSmallDisk stores bulkPairs in the lowest level.
func newSmallDisk(t *testing.T) *smallDisk {
	d := &smallDisk{t: t, root: t.TempDir()}
	check(t, syscall.Mount("tmpfs", d.root, "tmpfs", 0, "size=400m"))
	t.Cleanup(func() { check(t, syscall.Unmount(d.root, syscall.MNT_DETACH)) })
	d.open()
	random, val := rand.NewChaCha8([32]byte{}), make([]byte, 64<<10)
	for i := range bulkPairs {
		_, _ = random.Read(val)
		d.set(fmt.Sprintf("k%03d", i), string(val))
	}
	check(t, d.compact(unthrottled))
	return d
}

func (d *smallDisk) open() {
	o := testOptions(filepath.Join(d.root, "state"))
	o.Reserve = disk.NewReserve(d.root, smallFloor)
	s, err := Open(o)
	check(d.t, err)
	d.t.Cleanup(func() { check(d.t, s.Close()) })
	d.Store = s
}

func (d *smallDisk) set(pairs ...string) { commit1(d.t, d.Store, d.Applied().Index+1, pairs...) }

// fill creates a file that leaves some bytes free, and takes the ballast too.
func (d *smallDisk) fill(name string, leave int64) {
	check(d.t, os.RemoveAll(filepath.Join(d.root, "RESERVE")))
	usage, err := disk.OS{}.Usage(d.root)
	check(d.t, err)
	f, err := os.Create(name)
	check(d.t, err)
	defer f.Close()
	check(d.t, syscall.Fallocate(int(f.Fd()), 0, 0, usage.Free-leave))
}

func (d *smallDisk) deletePairs(from, to int) {
	tx, err := d.Begin()
	check(d.t, err)
	for i := from; i < to; i++ {
		tx.Delete(fmt.Appendf(nil, "k%03d", i))
	}
	check(d.t, tx.Commit(d.Applied().Index+1, 1))
}

func TestCompactionTakesOnlyTheSpaceThatIsFree(t *testing.T) {
	need.Time(t)
	d := newSmallDisk(t)
	other := filepath.Join(d.root, "other")
	d.fill(other, smallFloor+12<<20)
	d.deletePairs(0, 30)
	d.set("z", "last") // so that the new table overlaps all others
	if err := d.Compact(); !errs.Is(err, errs.NoSpace) {
		t.Fatalf("rewriting 36 MiB with 12 MiB free: %v", err)
	}

	if !d.gen.isCompactionUrgent() {
		t.Error("compactions are paced although space is short")
	}

	// More tables than level 0 may have.
	random, val := rand.NewChaCha8([32]byte{1}), make([]byte, 256<<10)
	for range d.gen.db.Opts().NumLevelZeroTablesStall + 1 {
		_, _ = random.Read(val)
		d.set("a", string(val), "z", "last")
		check(t, d.Flush())
	}

	check(t, d.Close())
	d.open()
	d.deletePairs(30, bulkPairs-50)
	check(t, d.Compact())
	d.set("a", "again")
	check(t, d.Compact())
	if size := d.gen.tableBytes(); size > 8<<20 {
		t.Errorf("%d bytes after most pairs were deleted", size)
	}

	check(t, os.Remove(other))
	for range d.gen.db.Opts().NumLevelZeroTablesStall + 1 { // hangs unless Badger compacts again
		d.set("a", "more")
		check(t, d.Flush())
	}
	check(t, d.Verify())
}

// growLevel0 adds tables of about 270 KiB, and waits until Badger has deleted their logs.
func (d *smallDisk) growLevel0(tables int) {
	random, val := rand.NewChaCha8([32]byte{1}), make([]byte, 256<<10)
	for d.gen.level0() < tables {
		_, _ = random.Read(val)
		d.set(fmt.Sprint("a", d.gen.level0()), string(val))
		check(d.t, d.Flush())
	}
	for {
		logs, err := filepath.Glob(filepath.Join(d.gen.dir, "*.mem"))
		check(d.t, err)
		if len(logs) == 1 {
			return
		}
		time.Sleep(flushPoll)
	}
}

// While the compactor waits for another borrower, level 0 grows too large for the free space.
// Close then adds no table, because Badger could wait for ever. The Raft log has the last commit.
func TestLevel0OutgrowsTheFreeSpace(t *testing.T) {
	need.Time(t)
	d := newSmallDisk(t)
	giveBack, err := d.opts.Reserve.Borrow(0)
	check(t, err)
	d.fill(filepath.Join(d.root, "other"), smallFloor+24<<20)
	for !d.gen.compactor.suspended.Load() {
		time.Sleep(flushPoll)
	}
	usual := d.gen.db.Opts().NumLevelZeroTables
	d.growLevel0(usual + 1)
	time.Sleep(2 * spacePoll) // lets the compactor ask for the space of these tables
	d.growLevel0(2 * usual)
	flushed := d.Applied()
	d.fill(filepath.Join(d.root, "more"), smallFloor+d.gen.db.Levels()[0].Size-512<<10)
	giveBack()
	if err := d.gen.compactor.flatten(unthrottled); !errs.Is(err, errs.NoSpace) || d.gen.level0() != 2*usual {
		t.Errorf("a merge that lacks 512 KiB left %d tables: %v", d.gen.level0(), err)
	}

	d.set("a", "buffered")
	if err := d.Close(); !errs.Is(err, errs.NoSpace) {
		t.Errorf("closing: %v", err)
	}
	check(t, os.Remove(filepath.Join(d.root, "other")))
	d.open()
	if at := d.Applied(); at != flushed {
		t.Errorf("opened at %v, and was flushed at %v", at, flushed)
	}
	check(t, d.Verify())
}

func TestOpenAfterACompactionFilledTheDisk(t *testing.T) {
	need.Time(t)
	d := newSmallDisk(t)
	check(t, d.Close())
	d.fill(filepath.Join(d.gen.dir, "999999.sst"), 0)
	d.open()
	d.deletePairs(0, 1)
	check(t, d.Verify())
}

func TestFlushLeavesOtherTablesAlone(t *testing.T) {
	s, _ := withTable(t, 10)
	old := s.gen.tableIDs()[0]
	commit1(t, s, 11, "k", "v")
	check(t, s.Flush())
	durable, err := s.Durable()
	check(t, err)
	if ids := s.gen.tableIDs(); durable != 11 || len(ids) != 2 || ids[0] != old || s.gen.tableBytes() > 64<<10 {
		t.Errorf("durable up to %d, in tables %v of %d bytes", durable, ids, s.gen.tableBytes())
	}
}

// The Raft log is cut up to what is durable. On a low disk, Compact is all that advances that.
func TestCompactFlushesWhatWasOnlyRewrittenInMemory(t *testing.T) {
	s, val := open(t, t.TempDir()), strings.Repeat("v", 64<<10)
	last := uint64(minGarbage/len(val) + 2)
	for index := range last {
		commit1(t, s, index+1, "k", fmt.Sprint(index, val))
	}
	check(t, s.Compact())
	if durable, err := s.Durable(); durable != last || err != nil {
		t.Errorf("%d of %d commits are durable: %v", durable, last, err)
	}
}

// The store runs the first compaction itself, which takes one more table. Badger's workers run the second.
func TestCompactionsResumeWhenThereIsWork(t *testing.T) {
	s := open(t, t.TempDir())
	usual := s.gen.db.Opts().NumLevelZeroTables
	for _, tables := range []int{usual + 1, usual} {
		for range tables {
			commit1(t, s, s.Applied().Index+1, "key", "value")
			check(t, s.Flush())
		}
		for deadline := time.Now().Add(time.Minute); s.gen.level0() > 0; time.Sleep(spacePoll) {
			if time.Now().After(deadline) {
				t.Fatalf("%d of %d tables are still in level 0", s.gen.level0(), tables)
			}
		}
	}
}

// fillBuffer commits as much as a step of a large merge.
func fillBuffer(t *testing.T, s *Store) {
	half := strings.Repeat("x", bufferBytes/2)
	commit1(t, s, s.Applied().Index+1, "a", half, "b", half)
}

func TestCompactionOfGarbageGivesUpWhenBusy(t *testing.T) {
	s, err := Open(Options{Dir: t.TempDir(), MemTable: MinMemTable})
	check(t, err)
	defer s.Close()
	for range 8 {
		fillBuffer(t, s)
	}
	check(t, s.Flush())
	quiet := s.gen.whileQuiet()
	fillBuffer(t, s)
	if err := s.compactGarbage(quiet); !errs.Is(err, errs.Unavailable) {
		t.Errorf("the scrub after a burst: %v", err)
	}
	if err := s.gen.compactor.flatten(quiet); !errs.Is(err, errs.Unavailable) {
		t.Errorf("the steps after a burst: %v", err)
	}
	check(t, s.CompactUntilBusy())
	if !s.gen.hasLowerLevels() || s.garbage.Load() != 0 {
		t.Errorf("%d bytes of garbage remain after the next attempt", s.garbage.Load())
	}
}
