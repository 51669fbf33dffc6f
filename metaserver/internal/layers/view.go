package layers

import (
	"bytes"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// View shows a Point as if its layer held all its records. Keys that are not versioned pass
// through. A View is valid until a pin is added or released, or a shortcut is discarded.
type View struct {
	Store kv.View
	chain []level // the layer, then its bases

	// NeverInherited, if set, reports keys that no base can have. Reads and writes of them skip the bases.
	NeverInherited func(key []byte) bool

	deferred bool
	unlisted []byte // names for a page
	buffer   []byte // for a value with its stamp
}

// level is a layer as of a pin, or the layer's shortcut if pin is the number of that.
type level struct {
	*Layer
	pin Pin
}

// Open returns the view of a point, or nil for a plain drive.
func Open(store kv.View, at Point) (*View, error) {
	l, err := Find(store, at.Layer)
	if l == nil || err != nil {
		return nil, err
	}
	chain, _, err := appendBases(store, []level{{l, at.Pin}}, l, l.Root)
	if err != nil {
		return nil, err
	}
	return &View{Store: store, chain: chain}, nil
}

// Layer returns the record of the view's layer.
func (v *View) Layer() *Layer { return v.chain[0].Layer }

// isFlat reports whether the head of the view's layer is all that it shows.
func (v *View) isFlat() bool { return len(v.chain) == 1 && v.chain[0].pin == Head }

// Get implements kv.View.
func (v *View) Get(key []byte) ([]byte, bool, error) {
	if !isVersioned(key) {
		return v.Store.Get(key)
	}
	chain := v.chain
	if chain[0].pin == Head && layerOf(key) == v.Layer().ID { // the key is the head's, which saves building it
		s, err := readHead(v.Store, key)
		if s.present || err != nil || !v.mayInherit(key) {
			return s.value, len(s.value) > 0, err
		}
		chain = chain[1:]
	}
	val, err := resolve(v.Store, chain, nameOf(key))
	return val, len(val) > 0, err
}

func (v *View) mayInherit(key []byte) bool {
	return len(v.chain) > 1 && (v.NeverInherited == nil || !v.NeverInherited(key))
}

// InBase returns what the bases show for a key, even if the layer has its own value. It may return nil
// instead: a retired base, or one behind a shortcut, may have lost to Prune a value that the layer hides.
func (v *View) InBase(key []byte) ([]byte, error) {
	bases := v.chain[1:]
	if l := v.Layer(); l.Shortcut.Number != 0 {
		parent, err := Get(v.Store, l.Base.Layer)
		if err != nil {
			return nil, err
		}
		bases = []level{{parent, l.Base.Pin}}
	}
	if i := slices.IndexFunc(bases, func(l level) bool { return l.Retired || l.pin.isShortcut() }); i >= 0 {
		bases = bases[:i]
	}
	return resolve(v.Store, bases, nameOf(key))
}

// resolve returns the value of a name in the first level that has it.
func resolve(store kv.View, chain []level, name []byte) ([]byte, error) {
	val, _, err := locate(store, chain, name)
	return val, err
}

// locate is resolve, and also returns the layer that follow returns.
func locate(store kv.View, chain []level, name []byte) (val []byte, from meta.LayerID, err error) {
	for _, l := range chain {
		if s, err := l.own(store, name); err != nil {
			return nil, 0, err
		} else if s.present {
			return l.follow(store, name, s)
		}
	}
	return nil, 0, nil
}

// own returns the layer's own state of a name, or the entry of a shortcut.
func (l level) own(store kv.View, name []byte) (version, error) {
	if l.pin.isShortcut() {
		entry, ok, err := store.Get(shortcutKey(l.ID, l.pin, name))
		return version{present: ok, value: entry}, err
	}
	s, err := l.first(store, name)
	return s.at(l.pin), err
}

// first returns the first undo record of a name from the pin on, or else the head.
func (l level) first(store kv.View, name []byte) (version, error) {
	head, err := readHead(store, headKey(l.ID, name))
	if err != nil || head.after != 0 && head.after < l.pin { // by its stamp, the key has not changed since the pin
		return head, err
	}
	if s, pin, err := l.undo(store, name); err != nil || pin != 0 {
		return s, err
	}
	return head, nil
}

func readHead(store kv.View, key []byte) (version, error) {
	val, ok, err := store.Get(key)
	if !ok {
		return version{}, err
	}
	return headVersion(key[0], val), err
}

// undo returns the first undo record of a name from the level's pin on. pin is 0 if there is none.
func (l level) undo(store kv.View, name []byte) (s version, pin Pin, err error) {
	if l.pin == Head {
		return s, 0, nil
	}
	first := undoKey(l.ID, name, l.pin)
	if l.pin == l.Newest && l.Released == 0 { // there is no later record, which saves a seek
		val, ok, err := store.Get(first)
		if !ok {
			return s, 0, err
		}
		return undoVersion(name, val), l.pin, err
	}
	err = store.Scan(first, undoKey(l.ID, name, Head), func(key, val []byte) bool {
		s, pin = undoVersion(name, val), Pin(lastInt(key))
		return false
	})
	return s, pin, err
}

// Sharing says who else reads the value that the head of a layer shows for a key.
type Sharing uint8

// Kinds of Sharing.
const (
	Private   Sharing = iota
	Pinned            // it is in the layer's head, and unchanged since a pin
	Inherited         // it belongs to a base
)

// SharingOf returns the Sharing of a key that exists. A nil View is a plain drive.
func (v *View) SharingOf(key []byte) (Sharing, error) {
	if v == nil {
		return Private, nil
	}
	own, err := readHead(v.Store, key)
	if err != nil || !own.present {
		return Inherited, err
	}
	if l := v.Layer(); own.after < l.Newest {
		if _, pin, err := (level{l, l.Newest}).undo(v.Store, nameOf(key)); err != nil || pin == 0 {
			return Pinned, err
		}
	}
	return Private, nil
}

// Ledger is told of each value that enters (+1) or leaves (-1) the store, with the first
// byte of its key. A value that moves to an undo record does neither.
type Ledger func(prefix byte, value []byte, count int)

func (book Ledger) add(name []byte, s version, count int) {
	if len(s.value) > 0 {
		book(name[0], s.value, count)
	}
}

// Write sets a key of the head, or deletes it if val is nil. tx is the view's Store.
func (v *View) Write(tx kv.Tx, key, val []byte, book Ledger) error {
	next := version{present: val != nil, value: val}
	if !isVersioned(key) {
		put(tx, key, next)
		return nil
	}
	l := v.Layer()
	if val == nil && v.mayInherit(key) {
		inherited, err := resolve(tx, v.chain[1:], nameOf(key))
		if err != nil {
			return err
		}
		next.present = len(inherited) > 0
	}
	old, err := readHead(tx, key)
	if err != nil || old.equal(next) {
		return err
	}
	stamped := l.Stamped && mayStamp(key[0]) || old.after > 0
	if stamped {
		next.after = l.Newest
	}
	book.add(key, next, +1)
	switch {
	case old.after >= l.Newest: // no pin reads it
		book.add(key, old, -1)
	case stamped && !old.present:
		err = v.list(tx, key, false)
	case old.after > 0: // any undo record of a later pin would have come with a later stamp
		tx.Insert(undoKey(l.ID, nameOf(key), l.Newest), old.encode())
		err = v.list(tx, key, true)
	default:
		old.value = bytes.Clone(old.value)
		err = l.saveOld(tx, nameOf(key), old, next, book)
	}
	if next.after != 0 && next.present {
		v.buffer = next.appendTo(v.buffer[:0])
		next = version{present: true, value: v.buffer}
	}
	put(tx, key, next)
	return err
}

// Insert is Write for an entry, an extent or an inode whose key neither the layer nor its bases have ever had.
// It needs meta.ClusterV5, because it stamps the value in any layer. The key then has a stamp until it is deleted.
func (v *View) Insert(tx kv.Tx, key, val []byte, book Ledger) error {
	book(key[0], val, +1)
	v.buffer = version{true, val, v.Layer().Newest}.appendTo(v.buffer[:0])
	tx.Insert(key, v.buffer)
	if v.Layer().Newest == 0 {
		return nil
	}
	return v.list(tx, key, false)
}

// saveOld makes old the undo record of the newest pin, unless that has one.
func (x *Layer) saveOld(tx kv.Tx, name []byte, old, next version, book Ledger) error {
	saved, pin, err := level{x, x.Newest}.undo(tx, name)
	switch {
	case err != nil:
		return err
	case pin == 0:
		putUndo(tx, x.ID, name, x.Newest, old)
		return nil
	case x.Released == 0 && next.after == 0 && saved.after == 0 && saved.equal(next): // a temporary file leaves no trace
		deleteUndo(tx, x.ID, name, pin)
		book.add(name, saved, -1)
	}
	book.add(name, old, -1)
	return nil
}

func put(tx kv.Tx, key []byte, s version) {
	if s.present {
		tx.Set(key, s.stored())
	} else {
		tx.Delete(key)
	}
}

func putUndo(tx kv.Tx, id meta.LayerID, name []byte, pin Pin, s version) {
	tx.Set(undoKey(id, name, pin), s.encode())
	tx.Set(indexKey(id, pin, name), []byte{})
}

func deleteUndo(tx kv.Tx, id meta.LayerID, name []byte, pin Pin) {
	tx.Delete(undoKey(id, name, pin))
	tx.Delete(indexKey(id, pin, name))
}
