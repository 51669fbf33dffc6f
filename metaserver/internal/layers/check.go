package layers

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/kv"
)

// EachValue calls fn with every stored value of the keys of one first byte, in heads and undo
// records of all layers.
func EachValue(v kv.View, prefix byte, fn func(key, val []byte) error) error {
	visit := func(key, val []byte) error {
		if rec := storedRecord(pair{key, val}); rec.name[0] == prefix && len(rec.value) > 0 {
			return fn(headKey(rec.at.Layer, rec.name), rec.value)
		}
		return nil
	}
	return cmp.Or(Each(v, []byte{prefix}, []byte{prefix + 1}, visit), Each(v, []byte{prefixUndo}, []byte{prefixUndo + 1}, visit))
}

// EachValueOf is EachValue for one key. It skips the values that the key's layer reads from its base.
func EachValueOf(v kv.View, key []byte, fn func(val []byte) error) error {
	if !isVersioned(key) {
		return nil
	}
	visit := func(key, val []byte) error {
		if rec := storedRecord(pair{key, val}); len(rec.value) > 0 {
			return fn(rec.value)
		}
		return nil
	}
	if err := Each(v, key, append(bytes.Clone(key), 0), visit); err != nil {
		return err
	}
	id, name := layerOf(key), nameOf(key)
	return Each(v, undoKey(id, name, 0), undoKey(id, name, Head), visit)
}

// Check verifies the pins, undo tables and shortcuts of a group. held has a pin for each reference of the caller.
func Check(v kv.View, held []Point, report func(problem string)) error {
	all, err := All(v)
	if err != nil {
		return err
	}
	c := checker{v, report}
	refs := map[Point]uint64{}
	for _, p := range held {
		refs[p]++
	}
	for _, l := range all {
		if !l.Retired {
			for _, pin := range l.Merged {
				refs[Point{l.ID, pin}]++
			}
		}
		for _, pin := range l.Updated {
			refs[Point{l.Base.Layer, pin}]++
		}
		if l.Depth > 0 {
			refs[l.Base]++
			err = cmp.Or(err, c.require(fmt.Sprintf("layer %d is not listed as a fork", l.ID), forkKey(l.Base, l.ID)))
		}
		if err == nil {
			err = c.shortcut(&l)
		}
		newest, pinErr := pinBefore(v, Point{l.ID, Head})
		err = cmp.Or(err, pinErr)
		if err == nil && newest != l.Newest {
			report(fmt.Sprintf("layer %d: newest pin %d, want %d", l.ID, l.Newest, newest))
		}
	}
	if err := cmp.Or(err, c.pins(refs), c.undoRecords()); err != nil {
		return err
	}
	return c.shortcutOwners(all)
}

type checker struct {
	store  kv.View
	report func(problem string)
}

// require reports the problem unless one of the keys exists.
func (c checker) require(problem string, keys ...[]byte) error {
	for _, key := range keys {
		if _, ok, err := c.store.Get(key); ok || err != nil {
			return err
		}
	}
	c.report(problem)
	return nil
}

func (c checker) pins(refs map[Point]uint64) error {
	err := Each(c.store, []byte{prefixPin}, []byte{prefixPin + 1}, func(key, _ []byte) error {
		p := Point{layerOf(key), ^pointOf(key).Pin}
		rec, err := loadPin(c.store, p)
		if err == nil && rec.Refs != refs[p] {
			c.report(fmt.Sprintf("pin %d of layer %d: %d references, want %d", p.Pin, p.Layer, rec.Refs, refs[p]))
		}
		delete(refs, p)
		return err
	})
	if err != nil {
		return err
	}
	order := func(a, b Point) int { return cmp.Or(cmp.Compare(a.Layer, b.Layer), cmp.Compare(a.Pin, b.Pin)) }
	for _, p := range slices.SortedFunc(maps.Keys(refs), order) {
		c.report(fmt.Sprintf("pin %d of layer %d is in use, but does not exist", p.Pin, p.Layer))
	}
	return nil
}

func (c checker) undoRecords() error {
	unindexed := 0
	var last Point
	err := Each(c.store, []byte{prefixIndex}, []byte{prefixIndex + 1}, func(key, val []byte) (err error) {
		p := pointOf(key)
		if p != last {
			problem := fmt.Sprintf("layer %d has undo records of the unknown pin %d", p.Layer, p.Pin)
			last, err = p, c.require(problem, pinKey(p), pointKey(prefixWork, p.Layer, p.Pin))
		}
		names := []listedName{{indexedName(key), true}}
		if err == nil && isPage(key) {
			names, err = namesIn(key, val)
		}
		for _, n := range names {
			if n.hasUndo && err == nil {
				unindexed--
				err = c.require(fmt.Sprintf("the undo record of %q is missing", indexKey(p.Layer, p.Pin, n.name)), undoKey(p.Layer, n.name, p.Pin))
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	err = Each(c.store, []byte{prefixUndo}, []byte{prefixUndo + 1}, func(_, _ []byte) error {
		unindexed++
		return nil
	})
	if err == nil && unindexed > 0 {
		c.report(fmt.Sprintf("%d undo records are not in the index", unindexed))
	}
	return err
}

// shortcut verifies that a layer's bases show the same with and without its shortcut.
func (c checker) shortcut(l *Layer) error {
	if l.Shortcut.Number == 0 || !l.isReadable() {
		return nil
	}
	bare := *l
	bare.Shortcut = Shortcut{}
	covered, _, coveredErr := appendBases(c.store, nil, &bare, l.Shortcut.To)
	short, err := l.bases(c.store)
	if err := cmp.Or(coveredErr, err); err != nil {
		return err
	}
	// The shortcut comes last, and only adds the names that it should not have.
	return mergeFrom(c.store, append(covered, short[0]), nil, func(name []byte, s version, at level) (_ bool, err error) {
		var want []byte
		if s.present && at != short[0] {
			want, _, err = at.follow(c.store, name, s)
		} else {
			want, err = resolve(c.store, short[1:], name)
		}
		got, gotErr := resolve(c.store, short, name)
		if err = cmp.Or(err, gotErr); err == nil && !bytes.Equal(got, want) {
			c.report(fmt.Sprintf("the shortcut of layer %d is wrong about %q", l.ID, name))
			return false, nil
		}
		return true, err
	})
}

// shortcutOwners reports entries that Collect would never free.
func (c checker) shortcutOwners(all []Layer) error {
	known := map[Point]bool{}
	for _, l := range all {
		known[Point{l.ID, l.Shortcut.Number}], known[Point{l.ID, l.Draft.Number}] = true, true
	}
	return Each(c.store, []byte{prefixShortcut}, []byte{prefixShortcut + 1}, func(key, _ []byte) error {
		p := pointOf(key)
		if known[p] {
			return nil
		}
		known[p] = true
		return c.require(fmt.Sprintf("layer %d has entries of an unknown shortcut", p.Layer), pointKey(prefixWork, p.Layer, p.Pin))
	})
}
