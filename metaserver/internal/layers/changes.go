package layers

import (
	"cmp"

	"agentdrive/internal/kv"
)

// Changes calls fn with the keys of one first byte that may differ between two views of a family,
// as keys of to's layer, in no order and perhaps repeatedly. It reads only the changes between the two.
func Changes(from, to *View, prefix byte, fn func(key []byte) error) error {
	found := func(name []byte) error { return fn(headKey(to.Layer().ID, name)) }
	a, b := from.chain[0], to.chain[0]
	for a.ID != b.ID {
		if a.Depth < b.Depth {
			a, b = b, a
		}
		base, err := Get(to.Store, a.Base.Layer)
		if err != nil {
			return err
		}
		if err := a.eachOwn(to.Store, prefix, found); err != nil {
			return err
		}
		a = level{base, a.Base.Pin}
	}
	return a.eachChanged(to.Store, prefix, min(a.pin, b.pin), max(a.pin, b.pin), found)
}

// EachPrivate calls fn with the keys of one first byte whose Sharing may be Private, once each.
func (v *View) EachPrivate(prefix byte, fn func(key []byte) error) error {
	l := v.chain[0]
	found := func(name []byte) error { return fn(headKey(l.ID, name)) }
	if l.Newest == 0 {
		return l.eachOwn(v.Store, prefix, found)
	}
	seen := map[string]bool{}
	return l.eachChanged(v.Store, prefix, l.Newest, Head, func(name []byte) error {
		if seen[string(name)] {
			return nil
		}
		seen[string(name)] = true
		return found(name)
	})
}

// eachOwn lists at least the names that are present in the level itself.
func (l level) eachOwn(store kv.View, prefix byte, fn func(name []byte) error) error {
	err := Each(store, layerKey(prefix, l.ID), layerKey(prefix, l.ID+1), func(key, _ []byte) error { return fn(nameOf(key)) })
	return cmp.Or(err, l.eachChanged(store, prefix, l.pin, Head, fn))
}

// eachChanged lists the names that were changed between two pins.
func (x *Layer) eachChanged(store kv.View, prefix byte, from, to Pin, fn func(name []byte) error) error {
	for from < to {
		next, err := firstPairs(store, indexKey(x.ID, from, nil), indexKey(x.ID, to, nil), 1)
		if err != nil || len(next) == 0 {
			return err
		}
		pin := pointOf(next[0].key).Pin
		err = Each(store, indexKey(x.ID, pin, []byte{prefix}), indexKey(x.ID, pin, []byte{prefix + 1}), func(key, _ []byte) error {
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
