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
	key []byte // in Overlay.keyMemory until the slot is written

	written, deleted bool
	val              []byte

	known, existed bool // known: existed and old are the base's answer
	old            []byte

	hash uint64
	next *slot // in the same bucket
}

// An Overlay allocates slots and their keys in pieces of these sizes.
const (
	slotsPerPiece    = 64
	keyBytesPerPiece = 2 << 10
)

var hashSeed = maphash.MakeSeed()

// Overlay is a Tx over a View: writes stay in a sorted map in memory, reads
// see them merged over the view, and the owner takes them out with Each. A
// scan costs O(log n) to position and O(1) a pair, whatever is buffered. Not
// safe for concurrent use.
type Overlay struct {
	base  View
	tree  *btree.BTreeG[*slot] // the written slots
	hint  btree.PathHint
	bytes int
	err   error // first failure of base; later reads fail with it

	// A hash table. Unlike a map, it can be emptied in the time that it took to fill, and keep its memory.
	buckets   []*slot // a power of two
	pieces    []*[slotsPerPiece]slot
	slots     int // in use, from the first piece on
	keyMemory []byte
}

var _ Tx = (*Overlay)(nil)

// NewOverlay starts with no writes over base, which must stay readable and
// unchanged while the overlay is used.
func NewOverlay(base View) *Overlay {
	o := &Overlay{buckets: make([]*slot, slotsPerPiece)}
	ResetOverlay(o, base)
	return o
}

// ResetOverlay makes o like a new one over base. It keeps the memory of up to maxKnown keys,
// because allocating that is much of a transaction's work. It is no method, so that a Tx which embeds o does not offer it.
func ResetOverlay(o *Overlay, base View) {
	for i := range o.slots {
		s := o.slot(i)
		*o.bucket(s.hash), *s = nil, slot{}
	}
	if o.slots > maxKnown {
		o.buckets, o.pieces = make([]*slot, slotsPerPiece), nil
	}
	less := func(a, b *slot) bool { return bytes.Compare(a.key, b.key) < 0 }
	o.base, o.tree = base, btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
	o.bytes, o.err, o.slots, o.keyMemory = 0, nil, 0, o.keyMemory[:0]
}

func (o *Overlay) slot(i int) *slot { return &o.pieces[i/slotsPerPiece][i%slotsPerPiece] }

func (o *Overlay) bucket(hash uint64) **slot { return &o.buckets[hash&uint64(len(o.buckets)-1)] }

func (o *Overlay) link(s *slot) {
	first := o.bucket(s.hash)
	s.next, *first = *first, s
}

// find returns nil for a key without a slot.
func (o *Overlay) find(key []byte) *slot {
	hash := maphash.Bytes(hashSeed, key)
	s := *o.bucket(hash)
	for s != nil && (s.hash != hash || !bytes.Equal(s.key, key)) {
		s = s.next
	}
	return s
}

func (o *Overlay) addSlot(key []byte) *slot {
	if o.slots == len(o.buckets) {
		o.buckets = make([]*slot, 2*o.slots)
		for i := range o.slots {
			o.link(o.slot(i))
		}
	}
	if o.slots == len(o.pieces)*slotsPerPiece {
		o.pieces = append(o.pieces, new([slotsPerPiece]slot))
	}
	if len(key) > cap(o.keyMemory)-len(o.keyMemory) {
		o.keyMemory = make([]byte, 0, max(len(key), keyBytesPerPiece))
	}
	o.keyMemory = append(o.keyMemory, key...)
	s := o.slot(o.slots)
	s.key, s.hash = o.keyMemory[len(o.keyMemory)-len(key):], maphash.Bytes(hashSeed, key)
	o.link(s)
	o.slots++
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
	if s == nil && o.slots < maxKnown && len(val) <= maxKnownBytes {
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
		s.key = clone(key) // the owner may keep it
		o.tree.SetHint(s, &o.hint)
		o.bytes += len(key)
	}
	o.bytes += len(val) - len(s.val)
	s.written, s.deleted, s.val = true, val == nil, val
}

// Each calls fn for every buffered write in ascending order of keys until fn
// returns false. The caller may keep the slices.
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
