package layers

import (
	"bytes"
	"errors"

	"agentdrive/internal/kv"
)

// A cursor's pages grow, because most scans stop after a record or two.
const (
	firstPage = 8
	maxPage   = 512
)

// cursor reads the names of a level's head, of its undo records or of a shortcut, in order.
type cursor struct {
	lo, hi []byte // the keys not read yet; lo is nil at the end
	pin    Pin    // Head for the head
	page   []namedVersion
	size   int
}

type namedVersion struct {
	name []byte
	version
}

// peek returns the next name, or nil at the end.
func (c *cursor) peek(store kv.View) (name []byte, err error) {
	if len(c.page) == 0 && c.lo != nil {
		err = c.fill(store)
	}
	if len(c.page) > 0 {
		name = c.page[0].name
	}
	return name, err
}

func (c *cursor) fill(store kv.View) error {
	lo := c.lo
	c.lo, c.size = nil, min(max(firstPage, 4*c.size), maxPage)
	return store.Scan(lo, c.hi, func(key, val []byte) bool {
		var next namedVersion
		if c.pin == Head {
			next = namedVersion{nameOf(key), headVersion(key[0], bytes.Clone(val))}
		} else if c.pin.isShortcut() {
			next = namedVersion{bytes.Clone(indexedName(key)), version{present: true, value: bytes.Clone(val)}}
		} else {
			name, pin := splitUndoKey(key)
			if pin < c.pin || len(c.page) > 0 && bytes.Equal(name, c.page[len(c.page)-1].name) {
				return true
			}
			next = namedVersion{bytes.Clone(name), undoVersion(name, val)}
		}
		if len(c.page) == c.size {
			c.lo = bytes.Clone(key)
			return false
		}
		c.page = append(c.page, next)
		return true
	})
}

// take passes a name if it is the next one.
func (c *cursor) take(name []byte) (s version, ok bool) {
	if len(c.page) == 0 || !bytes.Equal(c.page[0].name, name) {
		return s, false
	}
	s, c.page = c.page[0].version, c.page[1:]
	return s, true
}

// cursors returns those of the level's head and undo records, for a range of another layer's keys.
func (l level) cursors(lo, hi []byte) [2]cursor {
	from := nameOf(lo)
	if l.pin.isShortcut() {
		to := []byte{lo[0] + 1}
		if bytes.HasPrefix(hi, lo[:layerEnd]) {
			to = nameOf(hi)
		}
		return [2]cursor{{lo: shortcutKey(l.ID, l.pin, from), hi: shortcutKey(l.ID, l.pin, to), pin: l.pin}}
	}
	head := cursor{lo: headKey(l.ID, from), hi: layerKey(lo[0], l.ID+1), pin: Head}
	undo := cursor{lo: undoPrefix(l.ID, from), hi: undoPrefix(l.ID, []byte{lo[0] + 1}), pin: l.pin}
	if bytes.HasPrefix(hi, lo[:layerEnd]) {
		head.hi, undo.hi = headKey(l.ID, nameOf(hi)), undoPrefix(l.ID, nameOf(hi))
	}
	if l.pin == Head {
		undo.lo = nil
	}
	return [2]cursor{head, undo}
}

// Scan implements kv.View. A versioned range ends with the layer's keys of lo's first byte
// at the latest. Neither bound may be a key followed by a zero byte.
func (v *View) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if !isVersioned(lo) {
		return v.Store.Scan(lo, hi, fn)
	} else if v.isFlat() {
		return v.Store.Scan(lo, hi, func(key, val []byte) bool { return fn(key, Value(key, val)) })
	}
	return v.merge(lo, hi, func(key, val []byte) bool { return len(val) == 0 || fn(key, val) })
}

// ScanWithin is Scan for a caller that has another way if the range is large. It gives up after passing limit stored
// records, which may be tombstones or the undo records of other pins, and reports whether it has reached the end.
func (v *View) ScanWithin(lo, hi []byte, limit int, fn func(key, val []byte) bool) (complete bool, err error) {
	limited := View{Store: &limitedStore{v.Store, limit}, chain: v.chain}
	if err = limited.Scan(lo, hi, fn); errors.Is(err, errScanLimit) {
		return false, nil
	}
	return err == nil, err
}

var errScanLimit = errors.New("the scans have passed too many records")

// limitedStore fails when its scans have passed a number of records.
type limitedStore struct {
	kv.View
	left int
}

func (s *limitedStore) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	err := s.View.Scan(lo, hi, func(key, val []byte) bool {
		s.left--
		return s.left >= 0 && fn(key, val)
	})
	if err == nil && s.left < 0 {
		return errScanLimit
	}
	return err
}

// CountHidden counts the keys of a versioned range that Scan would pass without showing them, such as
// tombstones. It ends after shown+1 others, or at the limit, where it returns the last key that it has counted.
func (v *View) CountHidden(lo, hi []byte, shown, limit int) (hidden int, last []byte, err error) {
	if v == nil || v.isFlat() {
		return 0, nil, nil
	}
	err = v.merge(lo, hi, func(key, val []byte) bool {
		if len(val) > 0 {
			shown--
		} else if hidden++; hidden >= limit {
			last = bytes.Clone(key)
		}
		return shown >= 0 && last == nil
	})
	return hidden, last, err
}

// merge visits each name that any level has in a range. val is empty if the view does not show it.
func (v *View) merge(lo, hi []byte, fn func(key, val []byte) bool) error {
	key := bytes.Clone(lo[:layerEnd])
	_, err := mergeLevels(v.Store, v.chain, lo, hi, func(name []byte, s version, at level) (bool, error) {
		val, _, err := at.follow(v.Store, name, s)
		key = append(key[:layerEnd], name[1:]...)
		return err == nil && fn(key, val), err
	})
	return err
}

// visitor gets a name with its state in the first level where it is present, and returns whether to go on.
// If no level has the name at its pin, s is not present.
type visitor func(name []byte, s version, at level) (bool, error)

// mergeLevels visits the names of a range of any layer's keys in order, and reports whether it has reached the end.
func mergeLevels(store kv.View, chain []level, lo, hi []byte, visit visitor) (ended bool, _ error) {
	levels := make([][2]cursor, len(chain))
	for i, l := range chain {
		levels[i] = l.cursors(lo, hi)
	}
	for {
		name, err := lowestName(store, levels)
		if name == nil || err != nil {
			return err == nil, err
		}
		var visible version
		var at level
		for i := range levels {
			own, _ := levels[i][0].take(name)
			saved, changed := levels[i][1].take(name)
			if changed {
				own = saved
			}
			if !visible.present {
				visible, at = own.at(chain[i].pin), chain[i]
			}
		}
		if more, err := visit(name, visible, at); !more || err != nil {
			return false, err
		}
	}
}

func lowestName(store kv.View, levels [][2]cursor) (lowest []byte, err error) {
	for i := range levels {
		for j := range levels[i] {
			name, err := levels[i][j].peek(store)
			if err != nil {
				return nil, err
			}
			if name != nil && (lowest == nil || bytes.Compare(name, lowest) < 0) {
				lowest = name
			}
		}
	}
	return lowest, nil
}
