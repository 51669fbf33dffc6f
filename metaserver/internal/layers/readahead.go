package layers

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"

	"agentdrive/internal/kv"
)

// Reading one key of a pin or a fork takes several searches of the store, while a scan pays for them once.
// Work on a tree reads neighbouring keys, so a ReadAhead loads them by group: all entries of a directory,
// or the inodes or extents of 64 consecutive numbers.
//
// A group may be far too large for the few keys that are needed. For example, a directory may have a
// million entries, or one inode an undo record for every moment of a day. So a load may pass only
// scanPerRead stored records for each read of the group so far. If the group has more, the reads go to the store
// singly, and the load is tried again after four times as many.
const (
	groupShift  = 6
	scanPerRead = 64
	// recordBytes is the size of a value that counts as one more record, and also the memory of a pair without its bytes.
	recordBytes = 64
	// maxReadAhead is the memory at which all groups are dropped.
	maxReadAhead = 32 << 20
)

// ReadAhead caches what views of one unchanging state of the store have read. The zero value is empty.
// It is not safe for concurrent use.
type ReadAhead struct {
	groups map[groupID]*group
	memory int
}

type groupID struct {
	view   *View
	prefix byte
	first  uint64
}

type group struct {
	reads uint
	end   []byte // nil until the group is loaded
	pairs []pair
}

// Attach has a view read through the cache. Nothing may write to the view's store afterwards. v may be nil.
func (c *ReadAhead) Attach(v *View) {
	if v != nil {
		v.ahead = c
	}
}

// groupOf returns the loaded group of a versioned key, or nil if the store must answer.
func (v *View) groupOf(key []byte) *group {
	c := v.ahead
	if c == nil || len(key) < layerEnd+8 || layerOf(key) != v.Layer().ID {
		return nil
	}
	id, size := groupID{v, key[0], binary.BigEndian.Uint64(key[layerEnd:])}, uint64(1)
	switch id.prefix {
	case 'D':
	case 'E', 'I':
		size = 1 << groupShift
		id.first -= id.first % size
	default:
		return nil
	}
	g := c.groups[id]
	if g == nil {
		if c.groups == nil || c.memory > maxReadAhead {
			c.groups, c.memory = map[groupID]*group{}, 0
		}
		g = new(group)
		c.groups[id], c.memory = g, c.memory+2*recordBytes
	}
	if g.end != nil {
		return g
	}
	if g.reads++; bits.OnesCount(g.reads) != 1 || bits.TrailingZeros(g.reads)%2 != 0 { // not a power of four
		return nil
	}
	at := func(number uint64) []byte { return binary.BigEndian.AppendUint64(key[:layerEnd:layerEnd], number) }
	if !v.load(g, at(id.first), kv.PrefixEnd(at(id.first+size-1))) {
		return nil
	}
	return g
}

// load reads a group, unless that costs too much. It leaves an error of the store to the single read that follows.
func (v *View) load(g *group, lo, hi []byte) bool {
	var pairs []pair
	memory := 0
	limited := View{Store: &limitedStore{v.Store, min(int(g.reads)*scanPerRead, maxReadAhead/recordBytes)}, chain: v.chain}
	err := limited.Scan(lo, hi, func(key, val []byte) bool {
		both := slices.Concat(key, val)
		pairs, memory = append(pairs, pair{both[:len(key):len(key)], both[len(key):]}), memory+len(both)+recordBytes
		return true
	})
	if err == nil {
		g.pairs, g.end = pairs, hi
		v.ahead.memory += memory
	}
	return err == nil
}

// from returns the pairs from a key on.
func (g *group) from(key []byte) (rest []pair, found bool) {
	i, found := slices.BinarySearchFunc(g.pairs, key, func(p pair, key []byte) int { return bytes.Compare(p.key, key) })
	return g.pairs[i:], found
}

func (g *group) get(key []byte) ([]byte, bool, error) {
	if rest, found := g.from(key); found {
		return rest[0].val, true, nil
	}
	return nil, false, nil
}

// reaches reports whether the group has all of a range that starts in it. g may be nil.
func (g *group) reaches(hi []byte) bool {
	return g != nil && hi != nil && bytes.Compare(hi, g.end) <= 0
}

func (g *group) scan(lo, hi []byte, fn func(key, val []byte) bool) {
	rest, _ := g.from(lo)
	for _, p := range rest {
		if bytes.Compare(p.key, hi) >= 0 || !fn(p.key, p.val) {
			return
		}
	}
}

var errScanLimit = errors.New("the scans have passed too many records")

// limitedStore fails when its scans have passed a number of records.
type limitedStore struct {
	kv.View
	left int
}

func (s *limitedStore) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	err := s.View.Scan(lo, hi, func(key, val []byte) bool {
		s.left -= 1 + len(val)/(4*recordBytes)
		return s.left >= 0 && fn(key, val)
	})
	if err == nil && s.left < 0 {
		return errScanLimit
	}
	return err
}
