package store

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
	"agentdrive/internal/testing/need"
)

// storeWithGarbage returns a store in which so many keys were written to Badger, and then deleted.
func storeWithGarbage(t *testing.T, keys int) *Store {
	s, err := Open(Options{Dir: t.TempDir(), MemTable: MinMemTable})
	check(t, err)
	t.Cleanup(func() { check(t, s.Close()) })
	for index := uint64(1); index <= 2; index++ {
		tx, err := s.Begin()
		check(t, err)
		for i := range keys {
			key := fmt.Append(nil, "key", i)
			if index == 1 {
				tx.Set(key, make([]byte, minGarbage/keys))
			} else {
				tx.Delete(key)
			}
		}
		check(t, tx.Commit(index, 1))
		emptyBuffer(t, s)
	}
	return s
}

func TestCompactionsSpendTheBudget(t *testing.T) {
	need.Time(t)
	s := storeWithGarbage(t, 32<<10) // Badger rounds the time to milliseconds
	before := pace.Background.Worked()
	check(t, s.Compact())
	if pace.Background.Worked() == before || s.gen.isCompactionUrgent() {
		t.Error("the compaction was not paced")
	}
}

func TestScrubRestsAmongDeletedKeysAndYieldsOnlyOnce(t *testing.T) {
	const want = 4
	s, rests := storeWithGarbage(t, want*throttledKeys), 0
	compactInEachRest := func() error {
		rests++
		if err := s.CompactUntilBusy(); !errs.Is(err, errs.Unavailable) {
			t.Errorf("a compaction during the scrub: %v", err)
		}
		return nil
	}
	if err := s.Scrub(compactInEachRest); !errs.Is(err, errs.Unavailable) || rests != 1 {
		t.Errorf("the first scrub: %v after %d rests", err, rests)
	}
	rests = 0
	check(t, s.Scrub(compactInEachRest))
	if rests < want {
		t.Errorf("%d rests, want %d", rests, want)
	}
}
