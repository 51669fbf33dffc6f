package store

import (
	"bytes"
	"slices"
	"unsafe"

	"github.com/tidwall/btree"
)

// Work on a directory tree reads neighbouring keys, and most of the keys that it asks for do not exist.
// For example, before a fork reads an inherited inode, it looks for its own version and for an undo
// record of its base. So a read that misses the cache goes on to the next few pairs, and the cache keeps
// that whole range as a span. One search of Badger then answers for dozens of files, and for an
// empty range of any size. Spans also hide deleted keys, which Badger passes one by one until they are compacted.

// Reading ahead ends at the first of these bounds.
const (
	spanPairs      = 32
	spanBytes      = 8 << 10 // of keys and values, those that are too large to keep included
	spanTombstones = 64
)

// sequentialFactor raises the bounds for a read that continues at the end of a span. During a burst
// of commits, each search costs as much as reading hundreds of pairs, because level 0 has many tables.
const sequentialFactor = 4

// maxSpanMemory is the size at which all spans are dropped. Those in use come back with few reads.
const maxSpanMemory = 8 << 20

// Reading ahead is wasted on random keys, such as the pages of a database. So each first byte of keys
// has a debt, in single reads. A new span adds spanCost. Each of its first uses takes one off, and so
// does a read that may not read ahead because of the debt. Random reads thus make one span in nine reads.
const (
	spanCost    = 8
	spanRefunds = 2 * spanCost
	maxDebt     = 32 * spanCost
)

// span has all pairs from lo to below hi. Only refunds ever changes.
type span struct {
	lo, hi  []byte
	pairs   []spanPair // ascending
	since   uint64     // views of earlier commits cannot use the span
	refunds int        // uses that will still lower the debt
}

type spanPair struct {
	key, val []byte
	large    bool // only Badger has the value
}

// newSpanPair keeps a value that takes at most limit bytes with its key. Reading ahead has a higher limit than a commit:
// the content of small files is read in runs, as by grep or rm, but seldom right after it was written.
func newSpanPair(key, val []byte, limit int) spanPair {
	if len(key)+len(val) > limit {
		return spanPair{key: key, large: true}
	}
	return spanPair{key: key, val: val}
}

func (p spanPair) memory() int { return int(unsafe.Sizeof(p)) + len(p.key) + len(p.val) }

// search returns the position of the first pair from a key on, and whether the pair has that key.
func (s *span) search(key []byte) (int, bool) {
	return slices.BinarySearchFunc(s.pairs, key, func(p spanPair, key []byte) int { return bytes.Compare(p.key, key) })
}

// with returns the span's pairs after some writes, which ascend.
func (s *span) with(writes []write) []spanPair {
	pairs, rest := make([]spanPair, 0, len(s.pairs)+len(writes)), s.pairs
	for _, w := range writes {
		for len(rest) > 0 && bytes.Compare(rest[0].key, w.key) < 0 {
			pairs, rest = append(pairs, rest[0]), rest[1:]
		}
		if len(rest) > 0 && bytes.Equal(rest[0].key, w.key) {
			rest = rest[1:]
		}
		if !w.deleted {
			pairs = append(pairs, newSpanPair(w.key, w.val, maxCachedValue))
		}
	}
	return append(pairs, rest...)
}

// spanSet holds spans that do not overlap. All keys of a span have the same first byte. The zero value is empty.
type spanSet struct {
	byEnd  *btree.BTreeG[*span]
	probe  span // for searches of byEnd
	memory int  // added since the set was empty, so an upper bound
	debt   [256]int
}

// next returns the first span that ends above a key, or nil.
func (set *spanSet) next(key []byte) (found *span) {
	if set.byEnd == nil {
		return nil
	}
	set.probe.hi = key
	set.byEnd.Ascend(&set.probe, func(s *span) bool {
		if !bytes.Equal(s.hi, key) {
			found = s
		}
		return found == nil
	})
	return found
}

// around returns the span that contains a key, or nil.
func (set *spanSet) around(key []byte) *span {
	if s := set.next(key); s != nil && bytes.Compare(s.lo, key) <= 0 {
		return s
	}
	return nil
}

// endsAt reports whether a key is the first after some span.
func (set *spanSet) endsAt(key []byte) (found bool) {
	if set.byEnd != nil {
		set.probe.hi = key
		_, found = set.byEnd.Get(&set.probe)
	}
	return found
}

// used notes that a span has saved a read.
func (set *spanSet) used(s *span) {
	if s.refunds > 0 {
		s.refunds--
		set.debt[s.lo[0]] = max(0, set.debt[s.lo[0]]-1)
	}
}

// plan returns where a new span from a key must end, or nil if there should be no such span.
func (set *spanSet) plan(key []byte) (limit []byte) {
	if len(key) == 0 || key[0] == 0xff || len(key) > maxCachedValue {
		return nil
	}
	if set.debt[key[0]] >= maxDebt {
		set.debt[key[0]]--
		return nil
	}
	limit = []byte{key[0] + 1}
	if s := set.next(key); s != nil && bytes.Compare(s.lo, key) <= 0 { // another view has just added it
		return nil
	} else if s != nil && bytes.Compare(s.lo, limit) < 0 {
		limit = s.lo
	}
	set.debt[key[0]] += spanCost
	return limit
}

// add keeps a span, unless another view has added a part of its range meanwhile.
func (set *spanSet) add(s *span) {
	if other := set.next(s.lo); other != nil && bytes.Compare(other.lo, s.hi) < 0 {
		return
	}
	if set.byEnd == nil || set.memory > maxSpanMemory {
		less := func(a, b *span) bool { return bytes.Compare(a.hi, b.hi) < 0 }
		set.byEnd, set.memory = btree.NewBTreeGOptions(less, btree.Options{NoLocks: true}), 0
	}
	set.byEnd.Set(s)
	set.memory += int(unsafe.Sizeof(*s)) + len(s.lo) + len(s.hi)
	for _, p := range s.pairs {
		set.memory += p.memory()
	}
}

// commit replaces the spans that the writes of a commit change. The writes ascend.
func (set *spanSet) commit(index uint64, writes []write) {
	for len(writes) > 0 {
		s := set.next(writes[0].key)
		if s == nil {
			break
		}
		from, to := countBelow(writes, s.lo), countBelow(writes, s.hi)
		if from < to {
			set.replace(s, s.with(writes[from:to]), index)
		}
		for _, w := range writes[from:to] {
			set.memory += newSpanPair(w.key, w.val, maxCachedValue).memory()
		}
		writes = writes[to:]
	}
	if set.memory > maxSpanMemory {
		set.byEnd, set.memory = nil, 0
	}
}

func countBelow(writes []write, key []byte) int {
	n, _ := slices.BinarySearchFunc(writes, key, func(w write, key []byte) int { return bytes.Compare(w.key, key) })
	return n
}

// replace gives the range of a span other pairs. It splits a large span, so that the next commit copies little.
func (set *spanSet) replace(old *span, pairs []spanPair, index uint64) {
	lo := old.lo
	for len(pairs) > 2*spanPairs {
		hi := pairs[spanPairs].key
		set.byEnd.Set(&span{lo: lo, hi: hi, pairs: slices.Clone(pairs[:spanPairs]), since: index})
		lo, pairs = hi, pairs[spanPairs:]
	}
	set.byEnd.Set(&span{lo: lo, hi: old.hi, pairs: slices.Clone(pairs), since: index})
}

// readSpan reads ahead from lo, and gives the result to the cache. It returns nil if the cache wants no span.
// The span has a pair, or reaches at least to needed, however many deleted keys that takes, unless
// the cache limits it. sparse reports that Badger has at least as many deleted keys there as pairs.
func (v *View) readSpan(lo, needed []byte) (s *span, sparse bool, _ error) {
	limit, factor := v.g.cache.planSpan(lo, v.buffer.base)
	if limit == nil {
		return nil, false, nil
	}
	s = &span{lo: bytes.Clone(lo), hi: limit, since: v.buffer.base, refunds: spanRefunds}
	size, tombstones := 0, 0
	err := v.walk(userKey(lo), userKey(limit), func(key, val []byte, deleted bool) bool {
		key = key[1:]
		full := len(s.pairs) >= factor*spanPairs || size >= factor*spanBytes
		if full || tombstones >= factor*spanTombstones && (len(s.pairs) > 0 || bytes.Compare(key, needed) > 0) {
			s.hi = bytes.Clone(key)
			return false
		}
		if deleted {
			tombstones++
			return true
		}
		size += len(key) + len(val)
		p := newSpanPair(key, val, spanBytes)
		both := slices.Concat(p.key, p.val)
		p.key, p.val = both[:len(key):len(key)], both[len(key):len(both):len(both)]
		s.pairs = append(s.pairs, p)
		return true
	})
	if err == nil {
		err = v.checkRead()
	}
	if err != nil {
		return nil, false, err
	}
	v.g.cache.addSpan(s)
	return s, tombstones >= len(s.pairs), nil
}

// scanSpans scans as far as spans reach, and returns where Badger must continue if more is set.
// It reads ahead once, and again as long as that hides many deleted keys. A long scan thus does not fill the cache.
func (v *View) scanSpans(lo, hi []byte, fn func(key, val []byte) bool) (rest []byte, more bool, err error) {
	for readAhead := true; bytes.Compare(lo, hi) < 0; {
		s := v.g.cache.span(lo, v.buffer.base)
		if s == nil && readAhead {
			s, readAhead, err = v.readSpan(lo, hi)
		}
		if s == nil {
			return lo, err == nil, err
		}
		first, _ := s.search(lo)
		for _, p := range s.pairs[first:] {
			switch {
			case bytes.Compare(p.key, hi) >= 0:
				return nil, false, nil
			case p.large:
				return p.key, true, nil
			case !fn(p.key, p.val):
				return nil, false, nil
			}
		}
		lo = s.hi
	}
	return nil, false, nil
}
