package layers

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A stamp in front of a value names the newest pin at the time of its write. That pin and all
// earlier ones read the value as absent, so a new key needs no undo record. Its name goes into
// a page of the index, which it shares with others. So does the name of a stamped value that is
// replaced.

// stampMark starts a stamp. No other value of a key that may have one starts with it.
const stampMark = 0xff

// mayStamp selects the keys that a new file adds: entry, extent and inode.
func mayStamp(prefix byte) bool { return prefix == 'D' || prefix == 'E' || prefix == 'I' }

// StartStamping has a layer stamp its values from now on. It needs meta.ClusterV4.
func StartStamping(tx kv.Tx, id meta.LayerID) error {
	l, err := Get(tx, id)
	if err == nil {
		l.Stamped = true
		l.save(tx)
	}
	return err
}

// Value returns the value of a versioned pair that was read without a View.
func Value(key, stored []byte) []byte { return headVersion(key[0], stored).value }

// headVersion is the inverse of version.stored. It does not copy the value.
func headVersion(prefix byte, stored []byte) version {
	if len(stored) > 0 && stored[0] == stampMark && mayStamp(prefix) {
		if after, n := binary.Uvarint(stored[1:]); n > 0 {
			return version{true, stored[1+n:], Pin(after)}
		}
	}
	return version{present: true, value: stored}
}

// stored returns the value with its stamp, if it has one.
func (s version) stored() []byte {
	if s.after == 0 {
		return s.value
	}
	return s.appendTo(nil)
}

// appendTo appends what stored returns.
func (s version) appendTo(b []byte) []byte {
	b = slices.Grow(b, 1+binary.MaxVarintLen64+len(s.value))
	if s.after != 0 {
		b = binary.AppendUvarint(append(b, stampMark), uint64(s.after))
	}
	return append(b, s.value...)
}

// at returns what a pin reads, if s is the first version from that pin on.
func (s version) at(pin Pin) version {
	if s.after >= pin {
		return version{}
	}
	return s
}

// A page has the number of the pin's full pages before it, and then names. Each follows twice its length, plus
// one if it has an undo record.
// The open one has the name pageName in the index, and a full one has its number appended to that.
const (
	pageName   = 0
	pageHeader = 4
	pageBytes  = 512 // of names that Write keeps
	openBytes  = 128 // a larger page is full, because each entry writes the open one again
)

func pageKey(id meta.LayerID, pin Pin) []byte {
	return append(pointKey(prefixIndex, id, pin), pageName)
}

func isPage(indexKey []byte) bool { return indexedName(indexKey)[0] == pageName }

// Defer has Write keep the names for pages until Flush. That must come before any other use of the layer's pins or index.
func (v *View) Defer() { v.deferred = true }

// list adds a key of the head to the pages of the newest pin.
func (v *View) list(tx kv.Tx, key []byte, hasUndo bool) error {
	header := 2 * uint64(1+len(key)-layerEnd)
	if hasUndo {
		header++
	}
	v.unlisted = binary.AppendUvarint(v.unlisted, header)
	v.unlisted = append(append(v.unlisted, key[0]), key[layerEnd:]...)
	if v.deferred && len(v.unlisted) < pageBytes {
		return nil
	}
	return v.Flush(tx)
}

// Flush adds the names that Write has kept to the open page.
func (v *View) Flush(tx kv.Tx) error {
	if len(v.unlisted) == 0 {
		return nil
	}
	open := pageKey(v.Layer().ID, v.Layer().Newest)
	page, _, err := tx.Get(open)
	if err != nil {
		return err
	}
	if len(page) < pageHeader {
		page = make([]byte, pageHeader)
	}
	page, v.unlisted = slices.Concat(page, v.unlisted), v.unlisted[:0]
	if len(page) > openBytes {
		tx.Insert(slices.Concat(open, page[:pageHeader]), page)
		page = binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(page)+1)
	}
	tx.Set(open, page)
	return nil
}

// listedName is an item of a page. Without an undo record, its key is new.
type listedName struct {
	name    []byte
	hasUndo bool
}

// namesIn returns the names of a page, which they alias.
func namesIn(key, page []byte) (names []listedName, _ error) {
	for rest := page[min(pageHeader, len(page)):]; len(rest) > 0; {
		header, n := binary.Uvarint(rest)
		size := header / 2
		if n <= 0 || size == 0 || size > uint64(len(rest)-n) {
			return nil, errs.E("layers", errs.Corrupt, fmt.Sprintf("the page %q of the index does not decode", key), nil)
		}
		names, rest = append(names, listedName{rest[n : n+int(size)], header%2 == 1}), rest[n+int(size):]
	}
	return names, nil
}

// eachListed lists the names that start with prefix in the pages of a pin.
func (x *Layer) eachListed(store kv.View, prefix []byte, pin Pin, fn func(name []byte) error) error {
	if !mayStamp(prefix[0]) {
		return nil
	}
	return Each(store, pageKey(x.ID, pin), indexKey(x.ID, pin, []byte{pageName + 1}), func(key, page []byte) error {
		names, err := namesIn(key, page)
		for i := 0; i < len(names) && err == nil; i++ {
			if bytes.HasPrefix(names[i].name, prefix) {
				err = fn(names[i].name)
			}
		}
		return err
	})
}

// Replace changes a value of the head for all that read it, and not only from now on.
func Replace(tx kv.Tx, key, val []byte) error {
	s, err := readHead(tx, key)
	put(tx, key, version{true, val, s.after})
	return err
}

// passOnPage is passOnUndo for the names of a page. The pin before also gets an undo record for each
// name that is still new to it. It returns how many names it has examined.
func (c *collector) passOnPage(older level, page pair) (examined int, _ error) {
	names, err := namesIn(page.key, page.val)
	for i := 0; i < len(names) && err == nil; i++ {
		name := names[i].name
		if names[i].hasUndo {
			err = c.passOnUndo(older, name, pointOf(page.key).Pin)
		} else if older.pin != 0 {
			err = c.passOnNew(older, name)
		} else {
			continue
		}
		examined++
	}
	return examined, err
}

func (c *collector) passOnNew(older level, name []byte) error {
	s, err := older.first(c.tx, name)
	if s.after >= older.pin {
		putUndo(c.tx, older.ID, name, older.pin, version{})
	}
	return err
}
