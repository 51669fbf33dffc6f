package layers

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sort"
	"strings"

	"agentdrive/internal/kv"
)

// Reading one key of a pin or a fork takes several searches of the store, while a scan pays for one search only.
// Work on a tree reads neighbouring keys, so a ReadAhead loads whole ranges of a table, such as the inodes of one
// layer, or their undo records. All pins and forks that read the table share these ranges.
//
// Reading ahead is wasted if the keys are far apart, so each table must earn it. A read adds readCredit, and twice
// the size of what it finds. A load spends the credit. Reads of neighbours thus lead to long loads, while
// scattered reads cost a small multiple of what they would cost alone, and a small merge loads nothing.
// Credit does not expire, because a walk that enters a new part of a tree needs several loads in a row.
const (
	readCredit = 1 << 10  // in bytes, like the other constants
	pairCost   = 64       // is added to the size of each pair
	firstDebt  = 64 << 10 // of a new table
	minLoad    = 16 << 10
	maxLoad    = 128 << 10
	// maxReadAhead is the memory at which the largest table is dropped.
	maxReadAhead = 32 << 20
)

// neighbours is how many inode numbers a load goes back, because the names of a directory are not read in the order of their inodes.
const neighbours = 64

// ReadAhead is a kv.View that caches an unchanging state of the store. It is not safe for concurrent use.
type ReadAhead struct {
	store   kv.View
	tables  map[string]*table // by the prefix of their keys
	memory  int
	scratch span
}

// NewReadAhead returns an empty cache of a view.
func NewReadAhead(store kv.View) *ReadAhead {
	return &ReadAhead{store: store, tables: map[string]*table{}}
}

// table is the keys that differ only from an inode number or a content id on.
type table struct {
	prefixLen int
	end       []byte
	spans     []*span // ascending, without overlaps
	memory    int
	credit    int
}

// span has all pairs from lo to below hi. It never changes.
type span struct {
	lo, hi []byte
	data   []byte
	pairs  []spanPair
}

// spanPair has positions in span.data. Without pointers, the garbage collector need not visit the pairs.
type spanPair struct{ key, val, end uint32 }

func (s *span) key(p spanPair) []byte { return s.data[p.key:p.val:p.val] }

func (s *span) val(p spanPair) []byte { return s.data[p.val:p.end:p.end] }

func (s *span) from(key []byte) []spanPair {
	return s.pairs[sort.Search(len(s.pairs), func(i int) bool { return bytes.Compare(s.key(s.pairs[i]), key) >= 0 }):]
}

// tableOf returns nil unless the key belongs to an entry, an extent or an inode, and is long enough to have its number.
func (c *ReadAhead) tableOf(key []byte) *table {
	if len(key) < layerEnd+8 {
		return nil
	}
	kind, prefixLen := key[0], layerEnd
	switch kind {
	case prefixUndo:
		kind, prefixLen = key[layerEnd], layerEnd+1
	case prefixShortcut:
		kind, prefixLen = key[min(layerEnd+8, len(key)-1)], layerEnd+8+1
	}
	if len(key) < prefixLen+8 || strings.IndexByte("DEI", kind) < 0 {
		return nil
	}
	t := c.tables[string(key[:prefixLen])]
	if t == nil {
		t = &table{prefixLen: prefixLen, end: kv.PrefixEnd(key[:prefixLen]), credit: -firstDebt}
		c.tables[string(key[:prefixLen])] = t
	}
	return t
}

func (t *table) earn(found int) { t.credit += 2 * found }

// Get implements kv.View.
func (c *ReadAhead) Get(key []byte) ([]byte, bool, error) {
	t := c.tableOf(key)
	if t == nil {
		return c.store.Get(key)
	}
	t.credit += readCredit
	s, err := c.spanAround(t, key)
	if err != nil {
		return nil, false, err
	} else if s == nil {
		return c.store.Get(key)
	}
	if rest := s.from(key); len(rest) > 0 && bytes.Equal(s.key(rest[0]), key) {
		t.earn(int(rest[0].end - rest[0].key))
		return s.val(rest[0]), true, nil
	}
	return nil, false, nil
}

// Scan implements kv.View.
func (c *ReadAhead) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	t := c.tableOf(lo)
	if t == nil || hi == nil || bytes.Compare(hi, t.end) > 0 {
		return c.store.Scan(lo, hi, fn)
	}
	t.credit += readCredit
	for bytes.Compare(lo, hi) < 0 {
		s, err := c.spanAround(t, lo)
		if err != nil {
			return err
		} else if s == nil {
			return c.store.Scan(lo, hi, func(key, val []byte) bool {
				t.earn(len(key) + len(val))
				return fn(key, val)
			})
		}
		for _, p := range s.from(lo) {
			if bytes.Compare(s.key(p), hi) >= 0 {
				return nil
			}
			t.earn(int(p.end - p.key))
			if !fn(s.key(p), s.val(p)) {
				return nil
			}
		}
		lo = s.hi
	}
	return nil
}

// spanAround returns the span that contains a key, or nil if the table cannot afford it. A directory that is too
// large for one load is loaded from its start, a part for each few reads.
func (c *ReadAhead) spanAround(t *table, key []byte) (*span, error) {
	i := sort.Search(len(t.spans), func(i int) bool { return bytes.Compare(t.spans[i].hi, key) > 0 })
	if i < len(t.spans) && bytes.Compare(t.spans[i].lo, key) <= 0 {
		return t.spans[i], nil
	} else if t.credit < minLoad {
		return nil, nil
	}
	number := binary.BigEndian.Uint64(key[t.prefixLen:])
	lo, hi := binary.BigEndian.AppendUint64(key[:t.prefixLen:t.prefixLen], number-number%neighbours), t.end
	if i > 0 && bytes.Compare(t.spans[i-1].hi, lo) > 0 {
		lo = t.spans[i-1].hi
	}
	if i < len(t.spans) {
		hi = t.spans[i].lo
	}
	s, err := c.load(t, lo, hi)
	if err != nil {
		return nil, err
	}
	t.spans = slices.Insert(t.spans, i, s)
	c.account(t, len(s.data)+pairCost*(1+len(s.pairs)/4))
	if bytes.Compare(key, s.hi) >= 0 {
		return nil, nil
	}
	return s, nil
}

// load reads from lo on, until it reaches hi, or has spent the table's credit or maxLoad.
func (c *ReadAhead) load(t *table, lo, hi []byte) (*span, error) {
	data, pairs := c.scratch.data[:0], c.scratch.pairs[:0]
	saved := max(t.credit-maxLoad, 0)
	t.credit -= minLoad / 2 // for the search
	err := c.store.Scan(lo, hi, func(key, val []byte) bool {
		if t.credit <= saved {
			hi = bytes.Clone(key)
			return false
		}
		start := uint32(len(data))
		data = append(append(data, key...), val...)
		pairs = append(pairs, spanPair{start, start + uint32(len(key)), uint32(len(data))})
		t.credit -= len(key) + len(val) + pairCost
		return true
	})
	c.scratch.data, c.scratch.pairs = data, pairs
	return &span{lo, hi, bytes.Clone(data), slices.Clone(pairs)}, err
}

// account notes that a table has grown. If the cache is full, it drops the largest table, which mostly has extents that are read once.
func (c *ReadAhead) account(grown *table, memory int) {
	grown.memory, c.memory = grown.memory+memory, c.memory+memory
	if c.memory <= maxReadAhead {
		return
	}
	largest := grown
	for _, t := range c.tables { // the order does not matter
		if t.memory > largest.memory {
			largest = t
		}
	}
	c.memory -= largest.memory
	largest.spans, largest.memory = nil, 0
}
