package store

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestPacerRestsUntilUrgentOrStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const took = 2 * maxRest
		stop := make(chan struct{})
		p := &pacer{stop: stop}
		var urgent atomic.Bool
		var rests []time.Duration
		rest := func() {
			start := time.Now()
			p.afterTable(took)
			rests = append(rests, time.Since(start))
		}
		rest()
		p.start(urgent.Load)
		rest()
		time.AfterFunc(spacePoll/2, func() { urgent.Store(true) })
		rest()
		urgent.Store(false)
		close(stop)
		rest()
		if want := []time.Duration{0, maxRest, spacePoll, 0}; !slices.Equal(rests, want) {
			t.Errorf("rested for %v, want %v", rests, want)
		}
	})
}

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

// The pacer depends on the text and the arguments of a message, which a new version of Badger may change.
func TestCompactionsReachThePacer(t *testing.T) {
	need.Time(t)
	s := storeWithGarbage(t, 32<<10) // Badger rounds the time to milliseconds
	var asked atomic.Bool
	s.gen.pacer.start(func() bool {
		asked.Store(true)
		return false
	})
	check(t, s.Compact())
	if !asked.Load() {
		t.Error("the compaction has not rested")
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
