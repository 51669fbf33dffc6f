package layers

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// AddPin pins the head of a layer, with one reference. If nothing has changed since the
// newest pin, it refers to that one. A plain drive becomes the root of a family.
func AddPin(tx kv.Tx, id meta.LayerID, drive Origin) (Point, error) {
	l, err := Find(tx, id)
	if err != nil {
		return Point{}, err
	}
	if l == nil {
		l = &Layer{ID: id, Root: id, Origin: drive}
	}
	if l.Newest != 0 {
		newest := Point{id, l.Newest}
		changed, err := ChangedSince(tx, newest)
		if err != nil {
			return newest, err
		}
		if !changed {
			return newest, Retain(tx, newest)
		}
	}
	return l.AddPin(tx), nil
}

// AddPin adds a new pin, with one reference, whether or not the head has changed.
func (x *Layer) AddPin(tx kv.Tx) Point {
	x.Last++
	x.Newest = x.Last
	x.save(tx)
	tx.Insert(pinKey(Point{x.ID, x.Last}), wire.Marshal(nil, recordVersion, &pinRecord{1}))
	return Point{x.ID, x.Last}
}

// ChangedSince reports whether the head of a layer may differ from one of its pins.
func ChangedSince(v kv.View, p Point) (bool, error) {
	changes, err := firstPairs(v, indexKey(p.Layer, p.Pin, nil), indexKey(p.Layer, Head, nil), 1)
	return len(changes) > 0, err
}

func loadPin(v kv.View, p Point) (rec pinRecord, err error) {
	ok, err := load(v, pinKey(p), &rec)
	if !ok && err == nil {
		err = errs.E("layers", errs.Corrupt, fmt.Sprintf("layer %d has no pin %d", p.Layer, p.Pin), nil)
	}
	return rec, err
}

// HasPin reports whether a pin lives.
func HasPin(v kv.View, p Point) (bool, error) {
	_, ok, err := v.Get(pinKey(p))
	return ok, err
}

// Retain adds a reference to a pin.
func Retain(tx kv.Tx, p Point) error {
	rec, err := loadPin(tx, p)
	if err == nil {
		store(tx, pinKey(p), &pinRecord{rec.Refs + 1})
	}
	return err
}

// Release drops a reference. After the last, Collect frees what only this pin needed.
func Release(tx kv.Tx, p Point) error {
	rec, pinErr := loadPin(tx, p)
	l, err := Get(tx, p.Layer)
	if err := cmp.Or(pinErr, err); err != nil {
		return err
	}
	if rec.Refs > 1 {
		store(tx, pinKey(p), &pinRecord{rec.Refs - 1})
		return nil
	}
	tx.Delete(pinKey(p))
	tx.Set(pointKey(prefixWork, p.Layer, p.Pin), []byte{})
	l.Released++
	if l.Newest == p.Pin {
		l.Newest, err = pinBefore(tx, p)
	}
	l.saveOrRemove(tx)
	return err
}

// pinBefore returns the newest living pin below p, or 0.
func pinBefore(v kv.View, p Point) (Pin, error) {
	older, err := firstPairs(v, pinKey(Point{p.Layer, p.Pin - 1}), layerKey(prefixPin, p.Layer+1), 1)
	if len(older) == 0 {
		return 0, err
	}
	return ^pointOf(older[0].key).Pin, err
}

// saveOrRemove saves the record, and queues the removal of a layer that nobody reads any more.
func (x *Layer) saveOrRemove(tx kv.Tx) {
	x.save(tx)
	if x.Retired && x.Newest == 0 {
		tx.Set(pointKey(prefixWork, x.ID, Head), []byte{})
	}
}

// Fork creates an empty layer over a pin, and takes over one reference to that pin.
func Fork(tx kv.Tx, base Point, id meta.LayerID, drive Origin) error {
	parent, err := Get(tx, base.Layer)
	if err != nil {
		return err
	}
	(&Layer{ID: id, Root: parent.Root, Base: base, Depth: parent.Depth + 1, Origin: drive}).save(tx)
	tx.Set(forkKey(base, id), []byte{})
	return nil
}

// Forks lists the layers whose base is id.
func Forks(v kv.View, id meta.LayerID) (list []*Layer, err error) {
	err = Each(v, pointKey(prefixFork, id, 1), layerKey(prefixFork, id+1), func(key, _ []byte) error {
		l, err := Get(v, meta.LayerID(lastInt(key)))
		list = append(list, l)
		return err
	})
	return list, err
}

// Subtree lists a layer, its forks, their forks and so on, oldest first. It returns nil if there are more than limit.
func Subtree(v kv.View, top meta.LayerID, limit int) (list []Layer, _ error) {
	ids := []meta.LayerID{top}
	for i := 0; i < len(ids); i++ {
		l, getErr := Get(v, ids[i])
		forks, err := firstPairs(v, pointKey(prefixFork, ids[i], 1), layerKey(prefixFork, ids[i]+1), limit)
		if err := cmp.Or(getErr, err); err != nil || len(ids)+len(forks) > limit {
			return nil, err
		}
		for _, fork := range forks {
			ids = append(ids, meta.LayerID(lastInt(fork.key)))
		}
		list = append(list, *l)
	}
	slices.SortFunc(list, func(a, b Layer) int { return cmp.Compare(a.ID, b.ID) })
	return list, nil
}

// AddMerged adds a pin to Layer.Merged, and takes over one reference to it. It releases the
// earlier pins that are not needed.
func AddMerged(tx kv.Tx, p Point, needed map[Point]bool) error {
	l, err := Get(tx, p.Layer)
	if err != nil {
		return err
	}
	return l.addKept(tx, &l.Merged, p, needed)
}

// Lend notes that a relative may refer to the blocks of a layer and of its bases, so each of them
// will leave a stub. The root outlives its family anyway, and a snapshot's reader has no blocks.
func Lend(tx kv.Tx, id meta.LayerID) error {
	for {
		l, err := Find(tx, id)
		if err != nil || l == nil || l.Depth == 0 || l.Lent {
			return err
		}
		if !l.Drive.IsSnapshot() {
			l.Lent = true
			l.save(tx)
		}
		id = l.Base.Layer
	}
}

// AddUpdated is AddMerged for Layer.Updated of a fork, and a pin of its parent.
func AddUpdated(tx kv.Tx, fork *Layer, p Point, needed map[Point]bool) error {
	return fork.addKept(tx, &fork.Updated, p, needed)
}

func (x *Layer) addKept(tx kv.Tx, list *[]Pin, p Point, needed map[Point]bool) error {
	var kept, unused []Pin
	for _, pin := range *list {
		if pin != p.Pin && needed[Point{p.Layer, pin}] {
			kept = append(kept, pin)
		} else {
			unused = append(unused, pin)
		}
	}
	*list = append(kept, p.Pin)
	x.save(tx)
	return releaseAll(tx, p.Layer, unused)
}

func releaseAll(tx kv.Tx, id meta.LayerID, pins []Pin) error {
	for _, pin := range pins {
		if err := Release(tx, Point{id, pin}); err != nil {
			return err
		}
	}
	return nil
}

// Retire says that the head of a layer will not be used again. Collect removes the layer
// after its last pin.
func Retire(tx kv.Tx, id meta.LayerID) error {
	l, err := Get(tx, id)
	if err != nil {
		return err
	}
	if err := releaseAll(tx, l.Base.Layer, l.Updated); err != nil {
		return err
	}
	l.Retired, l.Updated = true, nil
	l.saveOrRemove(tx)
	return releaseAll(tx, id, l.Merged)
}
