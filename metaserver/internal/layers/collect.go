package layers

import (
	"bytes"
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// Forget is called with the drive of each layer whose record is deleted.
type Forget func(kv.Tx, meta.DriveID)

// Collect frees up to about budget records of released pins, discarded shortcuts and unused layers, and reports
// whether none is left.
func Collect(tx kv.Tx, budget int, book Ledger, forget Forget) (done bool, err error) {
	c := collector{tx, budget, book, forget}
	for ; c.budget > 0; c.budget-- {
		work, err := firstPairs(tx, []byte{prefixWork}, []byte{prefixWork + 1}, 1)
		if err != nil || len(work) == 0 {
			return err == nil, err
		}
		p := pointOf(work[0].key)
		l, err := Get(tx, p.Layer)
		if err != nil {
			return false, err
		}
		var next []byte
		if p.Pin == Head {
			next, err = c.removeLayer(l, work[0].val)
		} else if p.Pin.isShortcut() {
			next, err = c.removeShortcuts(work[0].val, shortcutKey(l.ID, p.Pin, nil), shortcutKey(l.ID, p.Pin+1, nil))
		} else {
			next, err = c.removePin(l, p.Pin, work[0].val)
		}
		if err != nil {
			return false, err
		}
		put(tx, work[0].key, version{present: next != nil, value: next})
	}
	return false, nil
}

// collector does the work of Collect. Its methods start at the key from, and return the key
// at which to continue, or nil at the end. Starting over would pass the store's tombstones.
type collector struct {
	tx     kv.Tx
	budget int
	book   Ledger
	forget Forget
}

// take returns as many pairs of a range as the budget allows.
func (c *collector) take(from, lo, hi []byte) (pairs []pair, next []byte, err error) {
	if bytes.Compare(from, hi) >= 0 {
		return nil, nil, nil
	}
	if bytes.Compare(from, lo) > 0 {
		lo = from
	}
	pairs, err = firstPairs(c.tx, lo, hi, c.budget+1)
	if len(pairs) > c.budget {
		pairs, next = pairs[:c.budget], pairs[c.budget].key
	}
	c.budget -= len(pairs)
	return pairs, next, err
}

// removePin deletes the undo records of a released pin, except those that the pin before it
// reads. These get that pin's number.
func (c *collector) removePin(l *Layer, pin Pin, from []byte) ([]byte, error) {
	older, pinErr := pinBefore(c.tx, Point{l.ID, pin})
	index, next, err := c.take(from, indexKey(l.ID, pin, nil), indexKey(l.ID, pin+1, nil))
	if err := cmp.Or(pinErr, err); err != nil {
		return nil, err
	}
	c.budget += len(index) // a page may cost more than one
	for _, entry := range index {
		if c.budget <= 0 {
			return entry.key, nil
		}
		var names int
		c.tx.Delete(entry.key)
		if isPage(entry.key) {
			names, err = c.passOnPage(level{l, older}, entry)
		} else {
			err = c.passOnUndo(level{l, older}, indexedName(entry.key), pin)
		}
		if err != nil {
			return nil, err
		}
		c.budget -= max(1, names)
	}
	if next == nil {
		l.Released--
		l.save(c.tx)
	}
	return next, nil
}

func (c *collector) passOnUndo(older level, name []byte, pin Pin) error {
	val, _, err := c.tx.Get(undoKey(older.ID, name, pin))
	saved, superseded := undoVersion(name, val), true
	if err == nil && older.pin != 0 { // lower pins are collected first, so none between has records
		_, superseded, err = c.tx.Get(undoKey(older.ID, name, older.pin))
	}
	if err != nil {
		return err
	}
	c.tx.Delete(undoKey(older.ID, name, pin))
	if superseded || saved.after >= older.pin {
		c.book.add(name, saved, -1)
	}
	if !superseded {
		putUndo(c.tx, older.ID, name, older.pin, saved.at(older.pin))
	}
	return nil
}

func (c *collector) removeShortcuts(from, lo, hi []byte) ([]byte, error) {
	entries, next, err := c.take(from, lo, hi)
	for _, e := range entries {
		c.tx.Delete(e.key)
	}
	return next, err
}

// removeLayer deletes the head and the shortcuts of a layer without pins, and the stubs of a root's family.
func (c *collector) removeLayer(l *Layer, from []byte) ([]byte, error) {
	for _, prefix := range append([]byte(Versioned), prefixFork) {
		pairs, next, err := c.take(from, layerKey(prefix, l.ID), layerKey(prefix, l.ID+1))
		for _, p := range pairs {
			c.tx.Delete(p.key)
			c.book.add(p.key, headVersion(prefix, p.val), -1)
			if prefix == prefixFork {
				err = cmp.Or(err, DropStub(c.tx, meta.LayerID(lastInt(p.key)), c.forget))
			}
		}
		if err != nil || next != nil {
			return next, err
		}
	}
	if l.hasShortcut() {
		next, err := c.removeShortcuts(from, layerKey(prefixShortcut, l.ID), layerKey(prefixShortcut, l.ID+1))
		if err != nil || next != nil {
			return next, err
		}
	}
	if len(l.Merged) > 0 || l.Lent {
		PutStub(c.tx, l.ID, l.Root, l.Origin)
	} else {
		c.tx.Delete(layerKey(prefixLayer, l.ID))
		c.forget(c.tx, l.Drive)
	}
	if l.Depth == 0 {
		return nil, nil
	}
	c.tx.Delete(forkKey(l.Base, l.ID))
	return nil, Release(c.tx, l.Base)
}

// IsStub reports whether only the record of the layer is left: see Layer.Merged and Lend.
func (x *Layer) IsStub() bool { return x.Depth == 0 && x.ID != x.Root }

// PutStub stores the record of a layer as a stub, and lists it in the family of root.
func PutStub(tx kv.Tx, id, root meta.LayerID, drive Origin) {
	(&Layer{ID: id, Root: root, Origin: drive, Retired: true}).save(tx)
	tx.Set(forkKey(Point{Layer: root}, id), []byte{})
}

// DropStub deletes the record of a layer, if it is a stub.
func DropStub(tx kv.Tx, id meta.LayerID, forget Forget) error {
	l, err := Find(tx, id)
	if err == nil && l != nil && l.IsStub() {
		tx.Delete(layerKey(prefixLayer, id))
		tx.Delete(forkKey(Point{Layer: l.Root}, id))
		forget(tx, l.Drive)
	}
	return err
}

// Erase deletes a key from the head and all pins of its layer, as if it had never been written.
// Its values must not be in a Ledger, nor have stamps.
func Erase(tx kv.Tx, key []byte) error {
	id, name := layerOf(key), nameOf(key)
	var pins []Pin
	err := Each(tx, undoKey(id, name, 0), undoKey(id, name, Head), func(key, _ []byte) error {
		pins = append(pins, Pin(lastInt(key)))
		return nil
	})
	if err != nil {
		return err
	}
	for _, pin := range pins {
		deleteUndo(tx, id, name, pin)
	}
	tx.Delete(key)
	return nil
}
