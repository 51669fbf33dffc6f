package layers

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"agentdrive/internal/kv"
)

// Changes calls fn with the keys of one first byte that may differ between two views of a family,
// as keys of to's layer, in no order and perhaps repeatedly. It reads only the changes between the two.
func Changes(from, to *View, prefix byte, fn func(key []byte) error) error {
	return changes(to.Store, from, to, []byte{prefix}, fn)
}

// FewChanges returns the result of Changes for the keys that start with prefix, which is a key of any layer,
// sorted and without repeats. It gives up, and returns false, after limit scans and records of the store.
func FewChanges(from, to *View, prefix []byte, limit uint64) (keys [][]byte, ok bool, _ error) {
	err := changes(&limitedView{to.Store, limit}, from, to, nameOf(prefix), func(key []byte) error {
		keys = append(keys, key)
		return nil
	})
	if errors.Is(err, errLimit) {
		return nil, false, nil
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal), err == nil, err
}

var errLimit = errors.New("too many records")

// limitedView fails with errLimit after a number of scans and scanned records.
type limitedView struct {
	kv.View
	left uint64
}

func (v *limitedView) spend() bool {
	v.left -= min(v.left, 1)
	return v.left > 0
}

// Scan implements kv.View.
func (v *limitedView) Scan(lo, hi []byte, fn func(key, val []byte) bool) (err error) {
	if v.spend() {
		err = v.View.Scan(lo, hi, func(key, val []byte) bool { return v.spend() && fn(key, val) })
	}
	if err == nil && v.left == 0 {
		return errLimit
	}
	return err
}

// changes is Changes for the names that start with prefix.
func changes(store kv.View, from, to *View, prefix []byte, fn func(key []byte) error) error {
	found := func(name []byte) error { return fn(headKey(to.Layer().ID, name)) }
	a, b := from.chain[0], to.chain[0]
	for a.ID != b.ID {
		if a.Depth < b.Depth {
			a, b = b, a
		}
		base, err := Get(store, a.Base.Layer)
		if err != nil {
			return err
		}
		if err := a.eachOwn(store, prefix, found); err != nil {
			return err
		}
		a = level{base, a.Base.Pin}
	}
	return a.eachChanged(store, prefix, min(a.pin, b.pin), max(a.pin, b.pin), found)
}

// EachPrivate calls fn with the keys of one first byte whose Sharing may be Private, once each.
func (v *View) EachPrivate(prefix byte, fn func(key []byte) error) error {
	l := v.chain[0]
	found := func(name []byte) error { return fn(headKey(l.ID, name)) }
	if l.Newest == 0 {
		return l.eachOwn(v.Store, []byte{prefix}, found)
	}
	seen := map[string]bool{}
	return l.eachChanged(v.Store, []byte{prefix}, l.Newest, Head, func(name []byte) error {
		if seen[string(name)] {
			return nil
		}
		seen[string(name)] = true
		return found(name)
	})
}

// eachOwn lists at least the names that are present in the level itself.
func (l level) eachOwn(store kv.View, prefix []byte, fn func(name []byte) error) error {
	lo := headKey(l.ID, prefix)
	err := Each(store, lo, kv.PrefixEnd(lo), func(key, _ []byte) error { return fn(nameOf(key)) })
	return cmp.Or(err, l.eachChanged(store, prefix, l.pin, Head, fn))
}

// eachChanged lists the names that were changed between two pins.
func (x *Layer) eachChanged(store kv.View, prefix []byte, from, to Pin, fn func(name []byte) error) error {
	for from < to {
		next, err := firstPairs(store, indexKey(x.ID, from, nil), indexKey(x.ID, to, nil), 1)
		if err != nil || len(next) == 0 {
			return err
		}
		pin := pointOf(next[0].key).Pin
		lo := indexKey(x.ID, pin, prefix)
		err = Each(store, lo, kv.PrefixEnd(lo), func(key, _ []byte) error {
			return fn(indexedName(key))
		})
		if err == nil {
			err = x.eachListed(store, prefix, pin, fn)
		}
		if err != nil {
			return err
		}
		from = pin + 1
	}
	return nil
}
