package store

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/badger/v4/y"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/wire"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// withTable returns a store whose n incompressible pairs are in one table.
func withTable(t *testing.T, n uint64) (s *Store, file string) {
	dir := t.TempDir()
	s = open(t, dir)
	random, val := rand.NewChaCha8([32]byte{}), make([]byte, 3000)
	for i := range n {
		_, _ = random.Read(val)
		commit1(t, s, i+1, fmt.Sprint("k", i), string(val))
	}
	check(t, s.Close())
	s = open(t, dir)
	return s, table.NewFilename(s.gen.tableIDs()[0], s.gen.dir)
}

// flipMiddle changes one bit in place, as a mapping of the file sees it.
func flipMiddle(t *testing.T, name string) {
	data, err := os.ReadFile(name)
	check(t, err)
	overwrite(t, name, int64(len(data)/2), []byte{data[len(data)/2] ^ 1})
}

func overwrite(t *testing.T, name string, off int64, data []byte) {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	check(t, err)
	defer f.Close()
	_, err = f.WriteAt(data, off)
	check(t, err)
}

// readAll returns the first error in reading 300 pairs of withTable, none of which may seem absent.
func readAll(t *testing.T, s *Store, through func(*View) kv.View) error {
	v := mustView(t, s)
	defer v.Release()
	reader := through(v)
	for i := range 300 {
		_, ok, err := reader.Get(fmt.Append(nil, "k", i))
		if err != nil {
			return err
		} else if !ok {
			t.Fatalf("k%d seems absent", i)
		}
	}
	return nil
}

func TestLiveDamageIsFoundAndRemembered(t *testing.T) {
	need.Time(t)
	for name, find := range map[string]func(*testing.T, *Store, string) error{
		"behind the block cache": func(t *testing.T, s *Store, file string) error {
			check(t, s.Verify())
			flipMiddle(t, file)
			return s.Verify()
		},
		"after a compaction dropped it": func(t *testing.T, s *Store, file string) error {
			flipMiddle(t, file)
			check(t, s.compact(unthrottled))
			for _, id := range s.gen.tableIDs() {
				check(t, verifyTable(s.gen.dir, id))
			}
			return s.Verify()
		},
		"by a read": func(t *testing.T, s *Store, file string) error {
			flipMiddle(t, file)
			return readAll(t, s, func(v *View) kv.View { return v })
		},
		"by a read of zeroed sectors": func(t *testing.T, s *Store, file string) error {
			overwrite(t, file, 64<<10, make([]byte, 8<<10))
			return readAll(t, s, func(v *View) kv.View { return v })
		},
		"by a read after a compaction": func(t *testing.T, s *Store, file string) error {
			flipMiddle(t, file)
			check(t, s.compact(unthrottled))
			return readAll(t, s, func(v *View) kv.View { return v })
		},
		"by a scan": func(t *testing.T, s *Store, file string) error {
			flipMiddle(t, file)
			v := mustView(t, s)
			defer v.Release()
			return v.Scan(nil, nil, func(_, _ []byte) bool { return true })
		},
		"by a strict read of a damaged filter": func(t *testing.T, s *Store, file string) error {
			data, err := os.ReadFile(file)
			check(t, err)
			opened, err := table.OpenInMemoryTable(data, 1, &table.Options{Compression: compression, BlockSize: 4 << 10})
			check(t, err)
			var hashes []uint32
			it := opened.NewIterator(table.NOCACHE)
			defer it.Close()
			for it.Rewind(); it.Valid(); it.Next() {
				hashes = append(hashes, y.Hash(y.ParseKey(it.Key())))
			}
			filter := y.NewFilter(hashes, y.BloomBitsPerKey(len(hashes), s.gen.db.Opts().BloomFalsePositive))
			overwrite(t, file, int64(bytes.Index(data, filter)), make([]byte, len(filter)-1))
			s.gen.cache.spans.debt['k'] = 2 * maxDebt // as after random reads; reading ahead does not consult the filter
			return readAll(t, s, (*View).Strict)
		},
		"by an export": func(t *testing.T, s *Store, file string) error {
			flipMiddle(t, file)
			v := mustView(t, s)
			defer v.Release()
			var stream bytes.Buffer
			err := v.Export(&stream)
			if open(t, t.TempDir()).Restore(&stream) == nil {
				t.Error("the damaged snapshot was restored")
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, file := withTable(t, 300)
			intact, _ := withTable(t, 300)
			if err := find(t, s, file); !errs.Is(err, errs.Corrupt) {
				t.Fatalf("not found: %v", err)
			}
			check(t, readAll(t, intact, (*View).Strict))
			if tx, err := s.Begin(); err == nil {
				tx.Discard()
				t.Error("the store accepts commits")
			}
			check(t, s.Close())
			if _, err := Open(s.opts); errs.HintOf(err) != HintDamaged {
				t.Fatalf("restart: %v", err)
			}
		})
	}
}

func TestDigestAfterVersionWithoutDigests(t *testing.T) {
	s, _ := withTable(t, 10)
	c := newCommit(s.gen, 11)
	check(t, c.put(userKey([]byte("k1")), []byte("changed"), false))
	check(t, c.put(appliedKey, wire.Marshal(nil, appliedVersion, &Applied{11, 1}), false))
	check(t, c.flush())
	check(t, s.Close())
	s = open(t, s.opts.Dir)
	commit1(t, s, 12, "k1", "again")
	check(t, s.Verify())
}

func TestOpenCallsOnlyDamageDamage(t *testing.T) {
	s, _ := withTable(t, 10)
	check(t, s.Close())
	check(t, os.WriteFile(filepath.Join(s.gen.dir, "000001.vlog"), nil, 0o644))
	check(t, open(t, s.opts.Dir).Close())
	check(t, os.Mkdir(filepath.Join(s.gen.dir, "000099.vlog"), 0o755))
	check(t, os.WriteFile(filepath.Join(s.gen.dir, "000099.vlog", "f"), nil, 0o644))
	if _, err := Open(s.opts); !errs.Is(err, errs.IO) || errs.HintOf(err) != "" {
		t.Fatalf("a file that cannot be opened: %v, hint %q", err, errs.HintOf(err))
	}
}

func TestCompactFreesDeletedPairs(t *testing.T) {
	s, _ := withTable(t, 600)
	before := s.gen.tableBytes()
	tx, err := s.Begin()
	check(t, err)
	for i := range 590 {
		tx.Delete(fmt.Append(nil, "k", i))
	}
	check(t, tx.Commit(601, 1))
	check(t, s.Compact())
	if after := s.gen.tableBytes(); after > before/10 {
		t.Errorf("%d bytes before, %d after", before, after)
	}
	commit1(t, s, 602, "k", "v")
	check(t, s.Close())
	s = open(t, s.opts.Dir)
	check(t, s.Verify())
	v := mustView(t, s)
	defer v.Release()
	if n := len(contents(t, v)); n != 11 {
		t.Errorf("%d pairs", n)
	}
}
