package store

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// Views of several ages read few keys that keep changing, so that most reads come from the buffer or the cache.
func TestCacheAgainstModel(t *testing.T) {
	type snapshot struct {
		view *View
		want map[string]string
	}
	s, random, state := open(t, t.TempDir()), rand.New(rand.NewPCG(1, 1)), map[string]string{}
	key := func() string { return fmt.Sprint(random.IntN(3), "/", random.IntN(20)) }
	var views []snapshot
	defer func() {
		for _, v := range views {
			v.view.Release()
		}
	}()
	cachedScans := 0
	for index := uint64(1); index <= 1500; index++ {
		tx, err := s.Begin()
		if err != nil {
			t.Fatal(err)
		}
		for range random.IntN(4) {
			k, val := key(), fmt.Sprint(index)
			if random.IntN(200) == 0 {
				val = strings.Repeat("x", maxCachedValue)
			}
			state[k] = val
			if random.IntN(2) == 0 {
				tx.Set([]byte(k), []byte(val))
			} else {
				tx.Delete([]byte(k))
				delete(state, k)
			}
		}
		if err := tx.Commit(index, 1); err != nil {
			t.Fatal(err)
		}
		if random.IntN(4) == 0 {
			emptyBuffer(t, s)
		}
		if views = append(views, snapshot{mustView(t, s), maps.Clone(state)}); len(views) > 3 {
			views[0].view.Release()
			views = views[1:]
		}
		for range 6 {
			v, k, lo, hi := views[random.IntN(len(views))], key(), key(), key()
			if val, ok, err := v.view.Get([]byte(k)); err != nil || string(val) != v.want[k] || ok != (v.want[k] != "") {
				t.Fatalf("commit %d, view %d: %s is %q, %v, %v; want %q", index, v.view.at.Index, k, val, ok, err, v.want[k])
			}
			var got, want []string
			limit := 1 + random.IntN(20)
			for _, k := range slices.Sorted(maps.Keys(v.want)) {
				if lo <= k && k < hi {
					want = append(want, k+"="+v.want[k])
				}
			}
			if _, known := s.gen.cache.scan([]byte(lo), []byte(hi), v.view.buffer.base); known && len(want) > 0 {
				cachedScans++
			}
			want = want[:min(len(want), limit)]
			err := v.view.Scan([]byte(lo), []byte(hi), func(key, val []byte) bool {
				got = append(got, string(key)+"="+string(val))
				return len(got) < limit
			})
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("commit %d, view %d: %s to %s holds %q, %v; want %q", index, v.view.at.Index, lo, hi, got, err, want)
			}
		}
	}
	if cachedScans < 500 {
		t.Errorf("only %d scans were cached", cachedScans)
	}
}

func TestCacheIsBounded(t *testing.T) {
	var c cache
	for i := range 3 * maxCachedKeys {
		c.add(fmt.Append(nil, i), cachedValue{})
		c.addRange(cachedRange{})
		if _, known := c.get([]byte("0"), 0); !known {
			t.Fatalf("a key that is in use is forgotten after %d others", i)
		}
	}
	if n := len(c.recent) + len(c.older); n > 2*maxCachedKeys || len(c.ranges) != maxRanges {
		t.Errorf("%d keys and %d ranges", n, len(c.ranges))
	}
}
