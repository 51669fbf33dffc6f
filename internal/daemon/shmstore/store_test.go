package shmstore

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

func create(t *testing.T) *Store {
	s, err := Create(1, func(error) {})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// reopen is what the next process does.
func reopen(t *testing.T, s *Store, version uint64) (*Store, error) {
	fd, err := unix.Dup(int(s.File().Fd()))
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
	next, err := Open(os.NewFile(uintptr(fd), "state"), version, func(error) {})
	t.Cleanup(func() { next.Close() })
	return next, err
}

func contents(s *Store) map[Ref]string {
	all := map[Ref]string{}
	s.Scan(func(ref Ref, _ Kind, data []byte) error { all[ref] = string(data); return nil })
	return all
}

func TestKilledTransactionLeavesNoTrace(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	s, committed := create(t), map[Ref]string{}
	for round := range 120 {
		killed, next := random.IntN(4) == 0, maps.Clone(committed)
		func() {
			defer func() {
				if killed {
					recover()
				}
			}()
			s.Update(func(tx *Tx) {
				for ref, data := range committed {
					if (len(data)+round)%3 == 0 {
						tx.Delete(ref)
						delete(next, ref)
					}
				}
				for range random.IntN(8) {
					data := bytes.Repeat([]byte{byte(round)}, random.IntN(1<<random.IntN(21)))
					next[tx.Put(1, data[:len(data)/2], data[len(data)/2:])] = string(data)
				}
				if killed {
					panic("killed")
				}
			})
		}()
		if killed {
			var err error
			if s, err = reopen(t, s, 1); err != nil {
				t.Fatal(err)
			}
		} else {
			committed = next
		}
		if got := contents(s); !maps.Equal(got, committed) {
			t.Fatalf("round %d: %d records, want %d", round, len(got), len(committed))
		}
	}
}

func TestEmptySegmentsAreFreed(t *testing.T) {
	s := create(t)
	refs := make([]Ref, 32)
	var kept Ref
	s.Replace(&kept, 1, []byte("kept"))
	for range 2 {
		for i := range refs {
			s.Replace(&refs[i], 1, make([]byte, 1<<20))
		}
		for i := range refs {
			s.Replace(&refs[i], 1, nil)
		}
		s.trim()
		s.trim()
		var st unix.Stat_t
		if err := unix.Fstat(int(s.File().Fd()), &st); err != nil || st.Blocks*512 > 4<<20 || st.Size > 40<<20 {
			t.Fatalf("%d bytes in use, size %d: %v", st.Blocks*512, st.Size, err)
		}
	}
	if got := contents(s); len(got) != 1 || got[kept] != "kept" {
		t.Errorf("contents: %v", got)
	}
}

func TestUnusableStoreIsRefused(t *testing.T) {
	if _, err := reopen(t, create(t), 2); !errs.Is(err, errs.Version) {
		t.Errorf("another version: %v", err)
	}
	s := create(t)
	s.Replace(new(Ref), 1, make([]byte, segmentSize))
	if _, err := reopen(t, s, 1); !errs.Is(err, errs.Corrupt) {
		t.Errorf("after a record was dropped: %v", err)
	}
}

func FuzzSegment(f *testing.F) {
	f.Add(append([]byte{minClass}, make([]byte, 200)...))
	f.Add(append([]byte{minClass, 0, 0, 0, 0, 0, 0, 0}, bytes.Repeat([]byte{1}, 200)...))
	mem := make([]byte, segmentSize)
	f.Fuzz(func(t *testing.T, data []byte) {
		clear(mem[:1<<16])
		copy(mem[:1<<16], data)
		s := &Store{segments: []*segment{{mem: mem}}}
		if load(mem, 0) != 0 && s.segments[0].recover(^uint64(0)) == nil && len(contents(s)) != s.segments[0].live {
			t.Error("the count of records is wrong")
		}
	})
}
