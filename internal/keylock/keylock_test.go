package keylock

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
)

func TestOnlyTheSameKeyWaits(t *testing.T) {
	var locks Locks[string]
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	var unlock func()
	for _, key := range []string{"a", "b"} {
		var err error
		if unlock, err = locks.Lock(ended, key); err != nil {
			t.Fatalf("the free key %s: %v", key, err)
		}
	}
	if _, err := locks.Lock(ended, "b"); !errors.Is(err, context.Canceled) {
		t.Errorf("a held key: %v", err)
	}
	unlock()
	if _, err := locks.Lock(ended, "b"); err != nil {
		t.Errorf("an unlocked key: %v", err)
	}
}

func TestHoldersExcludeEachOther(t *testing.T) {
	const holders = 50
	var locks Locks[int]
	var wg sync.WaitGroup
	count := 0
	for range holders {
		wg.Go(func() {
			unlock, err := locks.Lock(t.Context(), 1)
			if err != nil {
				t.Error(err)
				return
			}
			defer unlock()
			seen := count
			runtime.Gosched()
			count = seen + 1
		})
	}
	wg.Wait()
	if count != holders {
		t.Errorf("%d of %d updates were kept", count, holders)
	}
}
