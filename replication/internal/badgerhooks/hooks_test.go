package badgerhooks

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/table"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestBadgerVersion(t *testing.T) {
	const reviewed = "github.com/dgraph-io/badger/v4 v4.9.6\n"
	mod, err := os.ReadFile("../../../go.mod")
	check(t, err)
	if !strings.Contains(string(mod), reviewed) || strings.Count(string(mod), "dgraph-io/badger") != 1 {
		t.Error("Badger's version has changed: check each assumption in DEPENDENCIES.md against the new source, then update this test")
	}
}

type testDB struct {
	*badger.DB
	t           *testing.T
	hooks       Hooks
	logs        MemLogs
	version     uint64
	tablesBuilt atomic.Int64
}

func open(t *testing.T) *testDB {
	CountBadBlocks()
	d := &testDB{t: t}
	d.hooks = Hooks{Log: slog.New(slog.DiscardHandler), AfterTable: func(took time.Duration) {
		if took > 0 {
			d.tablesBuilt.Add(1)
		}
	}}
	o := badger.DefaultOptions(t.TempDir()).WithLogger(&d.hooks).WithMemTableSize(8 << 20).WithValueLogFileSize(1 << 20).
		WithNumLevelZeroTables(2).WithBaseLevelSize(1 << 20).WithChecksumVerificationMode(options.OnBlockRead)
	db, err := badger.OpenManaged(o)
	check(t, err)
	t.Cleanup(func() { check(t, db.Close()) })
	d.DB, d.logs.DB = db, db
	return d
}

func (d *testDB) await(what string, done func() bool) {
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			d.t.Error("gave up waiting for " + what)
			return
		}
	}
}

// addTable flushes so many keys, which all have a prefix.
func (d *testDB) addTable(prefix string, keys int) {
	d.version++
	random, batch := rand.NewChaCha8([32]byte{}), d.NewWriteBatchAt(d.version)
	for i := range keys {
		val := make([]byte, 100)
		_, _ = random.Read(val)
		check(d.t, batch.Set(fmt.Append(nil, prefix, i), val))
	}
	check(d.t, batch.Flush())
	check(d.t, d.logs.Rotate([]byte("filler"), d.version))
	d.await("the flush", func() bool {
		return slices.ContainsFunc(d.Tables(), func(t badger.TableInfo) bool { return t.MaxVersion == d.version })
	})
	// Badger lists the table first. Until it removes the old memtable and its log, reads do not reach the table.
	d.await("the removal of the memtable", func() bool {
		logs, err := filepath.Glob(filepath.Join(d.Opts().Dir, "*.mem"))
		check(d.t, err)
		return len(logs) == 1
	})
}

func (d *testDB) ids() (ids []uint64) {
	for _, t := range d.Tables() {
		ids = append(ids, t.ID)
	}
	return ids
}

func (d *testDB) level0() int { return d.Levels()[0].NumTables }

// flatten calls one function before each step.
func (d *testDB) flatten(steps ...func() Decision) {
	d.hooks.BeforeStep = func() Decision {
		next := steps[0]
		steps = steps[1:]
		return next()
	}
	check(d.t, d.hooks.Flatten(d.DB))
	if len(steps) > 0 {
		d.t.Errorf("Flatten has ended %d steps early", len(steps))
	}
}

func (d *testDB) overfillThen(decision Decision) func() Decision {
	return func() Decision {
		for range 3 {
			d.addTable("k", 10)
		}
		return decision
	}
}

func TestResumeRestartsCompactions(t *testing.T) {
	d := open(t)
	d.flatten(d.overfillThen(Resume))
	d.await("a compaction", func() bool { return d.level0() == 0 })
}

func TestHaltKeepsCompactionsSuspended(t *testing.T) {
	d := open(t)
	d.flatten(d.overfillThen(Halt))
	time.Sleep(1500 * time.Millisecond) // resumed compactions would begin within a second
	if d.level0() != 3 || RemovedTables(d.ids()) != 0 {
		t.Errorf("tables %v, of which %d in level 0", d.ids(), d.level0())
	}
}

func TestStepIsTheNextMerge(t *testing.T) {
	d := open(t)
	var before []badger.TableInfo
	var next Merge
	var kept int64
	d.flatten(d.overfillThen(Step), func() Decision {
		d.addTable("a", 10)
		d.addTable("k", 30_000) // Badger rounds a table's time to milliseconds
		d.SetDiscardTs(d.version)
		before, next = d.Tables(), NextMerge(d.DB)
		kept = next.KeptBytes(d.DB, d.version)
		return Step
	}, func() Decision { return Halt })
	var input, output int64
	for _, old := range before {
		if !slices.Contains(d.ids(), old.ID) {
			input += int64(old.OnDiskSize)
		}
	}
	for _, built := range d.Tables() {
		output += int64(built.OnDiskSize)
	}
	if next.LowerBytes == 0 || input != next.UpperBytes+next.LowerBytes || output > next.UpperBytes+kept {
		t.Errorf("the step made %d bytes of %d; predicted %+v, keeping %d", output, input, next, kept)
	}
	if d.tablesBuilt.Load() == 0 {
		t.Error("AfterTable got no duration")
	}
	if got, want := RemovedTables(d.ids()), uint64(3+len(before)); got != want {
		t.Errorf("%d removed tables, want %d", got, want)
	}
}

func TestStepBelowLevel0TakesTheOldestTable(t *testing.T) {
	d := open(t)
	var before []badger.TableInfo
	var next Merge
	d.flatten(func() Decision {
		d.addTable("k", 30_000) // so large that the level above the last comes into use
		return d.overfillThen(Step)()
	}, func() Decision {
		d.addTable("z", 30_000)
		d.addTable("a", 30_000)
		return Step
	}, func() Decision {
		before, next = d.Tables(), NextMerge(d.DB)
		return Step
	}, func() Decision { return Halt })
	taken := slices.DeleteFunc(before, func(old badger.TableInfo) bool { return slices.Contains(d.ids(), old.ID) })
	if len(taken) != 1 || taken[0].Level == 0 || taken[0].MaxVersion != d.version-1 || int64(taken[0].OnDiskSize) > next.UpperBytes {
		t.Errorf("the step took %+v; predicted %+v", taken, next)
	}
}

func TestRotateFlushesAndAllocates(t *testing.T) {
	d := open(t)
	d.addTable("k", 1)
	if tables := d.Tables(); len(tables) != 1 || tables[0].KeyCount != 2 {
		t.Errorf("want one table with the key and one filler: %+v", tables)
	}
	info, err := os.Stat(filepath.Join(d.Opts().Dir, "00002.mem"))
	check(t, err)
	if size := info.Sys().(*syscall.Stat_t).Blocks * 512; size < d.Opts().MemTableSize {
		t.Errorf("the new log has blocks for %d bytes", size)
	}
	if !IsLeftover(fs.FileInfoToDirEntry(info)) {
		t.Error("the log would be replayed after a crash")
	}
}

func TestBadBlocksAreCounted(t *testing.T) {
	// A block begins with its uncompressed length, and the first value follows within 80 bytes.
	for name, offset := range map[string]int64{"compression": 0, "checksum": 80} {
		t.Run(name, func(t *testing.T) {
			d := open(t)
			d.addTable("a", 1000)
			file := table.NewFilename(1, d.Opts().Dir)
			data, err := os.ReadFile(file)
			check(t, err)
			if !IsIntact(data, options.Snappy) {
				t.Fatal("a new table is not intact")
			}
			f, err := os.OpenFile(file, os.O_WRONLY, 0)
			check(t, err)
			defer f.Close()
			data[offset] ^= 1
			_, err = f.WriteAt(data[offset:offset+1], offset)
			check(t, err)

			before, txn := BadBlocks(), d.NewTransactionAt(d.version, false)
			defer txn.Discard()
			if _, err := txn.Get([]byte("a0")); !errors.Is(err, badger.ErrKeyNotFound) {
				t.Errorf("Badger no longer hides the damage: %v", err)
			}
			if BadBlocks() == before {
				t.Error("the block was not counted")
			}
			if IsIntact(data, options.Snappy) {
				t.Error("the table seems intact")
			}
		})
	}
}
