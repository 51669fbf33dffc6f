package store

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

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

// Badger merges tables within level 0 once they are 10 s old, if a compaction of older tables is still running.
// Only one of its two workers does that, and either may start the first compaction, so the test has several stores.
func TestSlowFirstCompactionRevivesNoKey(t *testing.T) {
	need.Time(t)
	var stores sync.WaitGroup
	for i := range 8 {
		stores.Go(func() { t.Run(fmt.Sprint(i), deleteDuringFirstCompaction) })
	}
	stores.Wait()
}

func deleteDuringFirstCompaction(t *testing.T) {
	s := open(t, t.TempDir())
	started, released := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(released) })
	defer release()
	var held atomic.Bool
	s.gen.compactor.hooks.AfterTable = func(time.Duration) {
		if !held.Swap(true) {
			close(started)
			<-released
		}
	}
	addTables := func(change func(tx *Tx)) {
		for range s.gen.db.Opts().NumLevelZeroTables + 1 {
			tx, err := s.Begin()
			check(t, err)
			change(tx)
			check(t, tx.Commit(s.Applied().Index+1, 1))
			check(t, s.Flush())
		}
	}
	addTables(func(tx *Tx) { tx.Set([]byte("key"), []byte("old")) })
	<-started
	addTables(func(tx *Tx) { tx.Delete([]byte("key")) })
	time.Sleep(12 * time.Second)
	release()
	check(t, s.gen.compactor.flatten(unthrottled))

	v := mustView(t, s)
	defer v.Release()
	if pairs := contents(t, v); len(pairs) > 0 {
		t.Errorf("the deleted key is back: %v", pairs)
	}
	check(t, s.Verify())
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
