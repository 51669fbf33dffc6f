package kv

import (
	"bytes"
	"hash/maphash"

	"github.com/tidwall/btree"
)

// Bounds of what an Overlay remembers of its base.
const (
	maxKnown      = 1 << 14 // keys
	maxKnownBytes = 1024    // of one value
)

// slot is what an Overlay knows of one key. The operations of a transaction read the same few small
// records again and again, and its commit reads the old value of every key that it writes.
type slot struct {
	key []byte

	written, deleted bool
	val              []byte

	known, existed bool // known: existed and old are the base's answer
	old            []byte

	next *slot // of another key with the same hash
}

var hashSeed = maphash.MakeSeed()

// Overlay is a Tx over a View: writes stay in a sorted map in memory, reads
// see them merged over the view, and the owner takes them out with Each. A
// scan costs O(log n) to position and O(1) a pair, whatever is buffered. Not
// safe for concurrent use.
type Overlay struct {
	base  View
	slots map[uint64]*slot     // by the hash of the key, so that a growing map need not read the keys
	tree  *btree.BTreeG[*slot] // the written slots
	bytes int
	err   error // first failure of base; later reads fail with it
}

var _ Tx = (*Overlay)(nil)

// NewOverlay starts with no writes over base, which must stay readable and
// unchanged while the overlay is used.
func NewOverlay(base View) *Overlay {
	less := func(a, b *slot) bool { return bytes.Compare(a.key, b.key) < 0 }
	return &Overlay{base: base, slots: map[uint64]*slot{}, tree: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

// find returns nil for a key without a slot.
func (o *Overlay) find(key []byte) *slot {
	s := o.slots[maphash.Bytes(hashSeed, key)]
	for s != nil && !bytes.Equal(s.key, key) {
		s = s.next
	}
	return s
}

func (o *Overlay) addSlot(key []byte) *slot {
	hash := maphash.Bytes(hashSeed, key)
	s := &slot{key: clone(key), next: o.slots[hash]}
	o.slots[hash] = s
	return s
}

// clone returns a copy that is not nil and has no spare capacity.
func clone(b []byte) []byte {
	c := make([]byte, len(b))
	copy(c, b)
	return c
}

// Len is the number of buffered writes; writes to the same key count once.
func (o *Overlay) Len() int { return o.tree.Len() }

// Bytes is the sum of the lengths of buffered keys and values.
func (o *Overlay) Bytes() int { return o.bytes }

// Err is the first read error of the base view. A caller that decides from
// reads, but has no way to return their errors, is caught by asking here
// before the commit.
func (o *Overlay) Err() error { return o.err }

// Get implements View.
func (o *Overlay) Get(key []byte) ([]byte, bool, error) {
	s := o.find(key)
	if s != nil && s.written {
		return s.val, !s.deleted, nil
	}
	return o.readBase(key, s)
}

// GetBase is Get without the buffered writes.
func (o *Overlay) GetBase(key []byte) ([]byte, bool, error) { return o.readBase(key, o.find(key)) }

// readBase takes the key's slot, or nil.
func (o *Overlay) readBase(key []byte, s *slot) ([]byte, bool, error) {
	if o.err != nil {
		return nil, false, o.err
	}
	if s != nil && s.known {
		return s.old, s.existed, nil
	}
	val, ok, err := o.base.Get(key)
	o.err = err
	if err != nil {
		return nil, false, err
	}
	if s == nil && len(o.slots) < maxKnown && len(val) <= maxKnownBytes {
		s = o.addSlot(key)
		s.known, s.existed, s.old = true, ok, val
	}
	return val, ok, nil
}

// Set implements Tx.
func (o *Overlay) Set(key, val []byte) { o.put(key, o.find(key), clone(val)) }

// Insert implements Tx.
func (o *Overlay) Insert(key, val []byte) {
	s := o.find(key)
	if s == nil {
		s = o.addSlot(key)
		s.known = true
	}
	o.put(key, s, clone(val))
}

// Delete implements Tx. The tombstone stays even if base lacks the key: to
// find out would cost a read.
func (o *Overlay) Delete(key []byte) { o.put(key, o.find(key), nil) }

// put takes the key's slot, or nil. It keeps val, and deletes the key if val is nil.
func (o *Overlay) put(key []byte, s *slot, val []byte) {
	if s == nil {
		s = o.addSlot(key)
	}
	if !s.written {
		o.tree.Set(s)
		o.bytes += len(key)
	}
	o.bytes += len(val) - len(s.val)
	s.written, s.deleted, s.val = true, val == nil, val
}

// Each calls fn for every buffered write in ascending order of keys until fn
// returns false. The slices stay valid as long as the overlay.
func (o *Overlay) Each(fn func(key, val []byte, deleted bool) bool) {
	o.tree.Scan(func(s *slot) bool { return fn(s.key, s.val, s.deleted) })
}

// EachKey calls fn for the key of every buffered write that has the prefix.
func (o *Overlay) EachKey(prefix []byte, fn func(key []byte)) {
	o.tree.Ascend(&slot{key: prefix}, func(s *slot) bool {
		matches := bytes.HasPrefix(s.key, prefix)
		if matches {
			fn(s.key)
		}
		return matches
	})
}

// Scan implements View.
func (o *Overlay) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if o.err != nil {
		return o.err
	}
	m := merge{it: o.tree.Iter(), fn: fn}
	defer m.it.Release()
	m.valid = m.it.Seek(&slot{key: lo})
	if err := o.base.Scan(lo, hi, m.base); err != nil {
		o.err = err
		return err
	}
	if !m.stopped {
		m.upTo(hi)
	}
	return nil
}

// merge walks the buffered writes beside a scan of the base.
type merge struct {
	it      btree.IterG[*slot]
	valid   bool // it stands on an entry
	fn      func(key, val []byte) bool
	stopped bool // fn returned false
}

// upTo emits buffered pairs below limit (nil: all) and reports whether to go
// on.
func (m *merge) upTo(limit []byte) bool {
	for m.valid {
		e := m.it.Item()
		if limit != nil && bytes.Compare(e.key, limit) >= 0 {
			return true
		}
		m.valid = m.it.Next()
		if !e.deleted && !m.fn(e.key, e.val) {
			m.stopped = true
			return false
		}
	}
	return true
}

// base receives one pair of the base scan.
func (m *merge) base(key, val []byte) bool {
	if !m.upTo(key) {
		return false
	}
	if m.valid && bytes.Equal(m.it.Item().key, key) {
		return true // the buffered write decides; the next upTo emits it
	}
	if !m.fn(key, val) {
		m.stopped = true
		return false
	}
	return true
}
