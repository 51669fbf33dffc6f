package tree

import (
	"bytes"
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// A drive records which pin of each fork it has merged. These marks are versioned with its
// files, so that a rollback also undoes them, and the fork can be merged again. A fork
// likewise records the pin of its parent that an update has brought.

func (s Space) mergeMarkKey(fork meta.LayerID) []byte {
	return binary.BigEndian.AppendUint64(append(s.counterKey(), 'm'), uint64(fork))
}

// mergeMark is the record of the last merge from another drive.
type mergeMark struct {
	layers.Point
	// LeftOut has the names at that point which the merge excluded. The next merge takes them
	// as missing from its base, and so offers them again.
	LeftOut []dirEntry
}

// Wire codes the fields in order.
func (x *mergeMark) Wire(c *wire.Coder) {
	x.Point.Wire(c)
	if c.Version() >= leftOutVersion {
		wire.List(c, &x.LeftOut, func(c *wire.Coder, e *dirEntry) {
			wire.Uint(c, &e.dir)
			c.String(&e.name)
		})
	}
}

// MergeBase returns the last merge of one of the drive's forks that this version of the drive
// contains or, without one, the fork's origin.
func (s Space) MergeBase(v kv.View, fork *layers.Layer) (layers.Point, error) {
	var mark mergeMark
	ok, err := get(s.view(v), s.mergeMarkKey(fork.ID), &mark)
	if ok {
		return mark.Point, err
	}
	return fork.Base, err
}

// UpdateBase returns the state of its parent that a version of a fork got by its last update
// or, without one, its origin.
func UpdateBase(v kv.View, version Space, fork *layers.Layer) (layers.Point, error) {
	return version.MergeBase(v, &layers.Layer{ID: fork.Base.Layer, Base: fork.Base})
}

// readBaseMark prepares a base that an earlier merge or update, in either direction, has left.
func (p *MergePlan) readBaseMark() error {
	if p.isRollback() {
		return nil
	}
	holder := p.ours
	if p.base.Layer == p.ours.Layer {
		holder = p.theirs
	}
	var mark mergeMark
	_, err := get(holder.v, holder.mergeMarkKey(p.base.Layer), &mark)
	if mark.Point == (layers.Point{Layer: p.base.Layer, Pin: p.base.Pin}) {
		p.crossed = p.base.Layer == p.ours.Layer
		for _, e := range mark.LeftOut {
			p.base.hidden.add(e)
		}
	}
	return err
}

func (w *patchWriter) writeMergeMarks() {
	if w.partial {
		return
	}
	if w.theirs.Layer != w.ours.Layer {
		w.update(w.ours.mergeMarkKey(w.theirs.Layer), encode(&mergeMark{layers.Point{Layer: w.theirs.Layer, Pin: w.theirs.Pin}, w.theirs.hidden.list}))
		return
	}
	w.fail(layers.Changes(layered(w.theirs.v), layered(w.ours.v), prefixCounter, func(k []byte) error {
		if len(k) == len(w.ours.counterKey()) || bytes.HasPrefix(k, w.ours.quotaKeys()) {
			return nil
		}
		val, _, err := w.theirs.v.Get(k)
		w.update(k, val)
		return err
	}))
}

// retire is layers.Retire, and erases the drive's mark from its parent and the parent's snapshots.
func (s Space) retire(tx kv.Tx) error {
	l, err := layers.Get(tx, s.Layer)
	if err == nil && len(l.Merged) > 0 {
		err = layers.Erase(tx, Space{Layer: l.Base.Layer}.mergeMarkKey(l.ID))
	}
	if err != nil {
		return err
	}
	return layers.Retire(tx, s.Layer)
}

// isErasedMark reports whether k is the mark of a retired fork. A rollback that was planned
// earlier must not write it again.
func (s Space) isErasedMark(v kv.View, k []byte) (bool, error) {
	if k[0] != prefixCounter || len(k) != len(s.mergeMarkKey(0)) {
		return false, nil
	}
	fork, err := layers.Find(v, meta.LayerID(binary.BigEndian.Uint64(k[len(k)-8:])))
	return err == nil && (fork == nil || fork.Retired), err
}
