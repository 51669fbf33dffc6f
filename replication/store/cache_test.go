package store

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

// Views of several ages read few keys that keep changing, so that most reads come from the buffer or the cache.
func TestCacheAgainstModel(t *testing.T) {
	need.Time(t)
	t.Run("few keys", func(t *testing.T) { checkCache(t, 20, 4, 1500) })
	t.Run("many spans", func(t *testing.T) { checkCache(t, 300, 100, 400) })
}

func checkCache(t *testing.T, keys, maxWrites int, commits uint64) {
	type snapshot struct {
		view *View
		want map[string]string
	}
	s, random, state := open(t, t.TempDir()), rand.New(rand.NewPCG(1, 1)), map[string]string{}
	key := func() string { return fmt.Sprint(random.IntN(3), "/", random.IntN(keys)) }
	var views []snapshot
	defer func() {
		for _, v := range views {
			v.view.Release()
		}
	}()
	cachedScans := 0
	for index := uint64(1); index <= commits; index++ {
		tx, err := s.Begin()
		if err != nil {
			t.Fatal(err)
		}
		for range random.IntN(maxWrites) {
			k, val := key(), fmt.Sprint(index)
			if random.IntN(200) == 0 {
				val = strings.Repeat("x", []int{maxCachedValue, spanBytes}[index%2])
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
		if random.IntN(50) == 0 {
			s.gen.cache.spans = spanSet{} // as if it were full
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
			limit := 1 + random.IntN(keys)
			for _, k := range slices.Sorted(maps.Keys(v.want)) {
				if lo <= k && k < hi {
					want = append(want, k+"="+v.want[k])
				}
			}
			if s.gen.cache.span([]byte(lo), v.view.buffer.base) != nil && len(want) > 0 {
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
	if cachedScans < int(commits)/3 {
		t.Errorf("only %d scans were cached", cachedScans)
	}
}

func TestCacheIsBounded(t *testing.T) {
	var c cache
	for i := range 3 * maxCachedKeys {
		c.add(fmt.Append(nil, i), cachedValue{})
		key := fmt.Appendf(nil, "%08d", i)
		c.addSpan(&span{lo: key, hi: append(key, 0), pairs: []spanPair{newSpanPair(key, make([]byte, 500), spanBytes)}})
		if _, known := c.get([]byte("0"), 0); !known {
			t.Fatalf("a key that is in use is forgotten after %d others", i)
		}
	}
	if n := len(c.recent) + len(c.older); n > 2*maxCachedKeys || c.spans.byEnd.Len() > maxSpanMemory/500 {
		t.Errorf("%d keys and %d spans", n, c.spans.byEnd.Len())
	}
}

func TestReadingAhead(t *testing.T) {
	const n = 4096
	s := open(t, t.TempDir())
	key := func(prefix string, i int) []byte { return fmt.Appendf(nil, "%s%08d", prefix, i) }
	for index := uint64(1); index <= 2; index++ {
		tx, err := s.Begin()
		check(t, err)
		for i := range n {
			tx.Set(key("a", i), []byte("value"))
			tx.Set(key("d", i), []byte("value"))
			if index == 2 {
				tx.Delete(key("d", i))
			}
		}
		check(t, tx.Commit(index, 1))
		emptyBuffer(t, s)
	}
	s.gen.cache.spans = spanSet{}
	v := mustView(t, s)
	defer v.Release()
	for _, c := range []struct {
		name, prefix string
		searches     int64
	}{{"existing", "a", 1 + n/spanPairs/sequentialFactor}, {"absent", "b", 1}, {"deleted", "d", 1 + n/spanTombstones/sequentialFactor}} {
		before := s.gen.searches.Load()
		for i := range n {
			if _, ok, err := v.Get(key(c.prefix, i)); err != nil || ok != (c.prefix == "a") {
				t.Fatalf("%s key %d: %t, %v", c.name, i, ok, err)
			}
		}
		check(t, v.Scan(key(c.prefix, 0), key(c.prefix, n), func(_, _ []byte) bool { return true }))
		if got := s.gen.searches.Load() - before; got > c.searches {
			t.Errorf("%d %s keys took %d searches, want at most %d", n, c.name, got, c.searches)
		}
	}
}

// A fork's removal of an inherited file reads the content twice, and a listing scans for it.
func TestReadingAheadKeepsSmallFiles(t *testing.T) {
	const files, size = 512, 2 << 10
	s, content := open(t, t.TempDir()), strings.Repeat("x", size)
	key := func(i int) []byte { return fmt.Appendf(nil, "x%08d", i) }
	tx, err := s.Begin()
	check(t, err)
	for i := range files {
		tx.Set(key(i), []byte(content))
	}
	check(t, tx.Commit(1, 1))
	emptyBuffer(t, s)
	s.gen.cache.spans = spanSet{}
	v := mustView(t, s)
	defer v.Release()
	before := s.gen.searches.Load()
	for i := range files {
		val, _, err := v.Get(key(i))
		if err != nil || string(val) != content {
			t.Fatalf("file %d has %d bytes: %v", i, len(val), err)
		}
		check(t, v.Scan(key(i), key(i+1), func(_, _ []byte) bool { return true }))
	}
	if got := s.gen.searches.Load() - before; got > files/8 {
		t.Errorf("%d files took %d searches, want at most %d", files, got, files/8)
	}
}

func TestRandomReadsRarelyReadAhead(t *testing.T) {
	const reads = 9000
	var set spanSet
	spans := 0
	for i := range reads {
		if set.plan(fmt.Append(nil, "k", i)) != nil {
			spans++
		}
	}
	if spans < reads/10 || spans > reads/8 {
		t.Errorf("%d of %d reads made a span that nobody used", spans, reads)
	}
}
