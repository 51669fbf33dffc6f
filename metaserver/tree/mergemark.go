package tree

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"strings"

	"agentdrive/internal/errs"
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
	LeftOut []leftOutName
}

// Wire codes the fields in order.
func (x *mergeMark) Wire(c *wire.Coder) {
	x.Point.Wire(c)
	if c.Version() >= leftOutVersion {
		wire.List(c, &x.LeftOut, func(c *wire.Coder, n *leftOutName) {
			n.dir.code(c)
			c.String(&n.name)
			n.was.code(c)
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
	if mark.Point != p.base.point() || err != nil {
		return err
	}
	p.crossed, p.lastLeftOut = p.base.Layer == p.ours.Layer, mark.LeftOut
	for _, n := range mark.LeftOut {
		p.base.overlay.set(p.base.overlay.number(n.dir), n.name, p.base.overlay.number(n.was))
	}
	theirs, err := layers.Get(p.theirs.raw, p.theirs.Layer)
	if err == nil {
		p.origin = theirs.Base
	}
	return err
}

// base returns the base as a merge sees it.
func (m Merge) base(v kv.View) (side, error) {
	p := m.start(v)
	return p.base, p.readBaseMark()
}

// BaseFile returns the version that stores a path of the base, and the file's attributes there.
func (m Merge) BaseFile(v kv.View, path string) (Space, meta.Attr, error) {
	base, baseErr := m.base(v)
	names, err := walk(path)
	if err := cmp.Or(baseErr, err); err != nil {
		return m.Base, meta.Attr{}, err
	}
	f, err := newPathCache(base).resolve(strings.Join(append([]string{""}, names...), "/"))
	if f == nil || err != nil {
		return m.Base, meta.Attr{}, cmp.Or[error](err, errs.E("", errs.NotExist, "the base of the next merge has no such file", nil))
	}
	at, ino := base.locate(f.Ino)
	f.Ino = ino
	return at.Space, f.Attr, nil
}

// AddEarlierBases adds to needed the states in which a version of a drive has the files that its
// last merge or update from the layer other has left out.
func AddEarlierBases(v kv.View, s Space, other meta.LayerID, needed map[layers.Point]bool) error {
	var mark mergeMark
	_, err := get(s.view(v), s.mergeMarkKey(other), &mark)
	for _, n := range mark.LeftOut {
		needed[n.dir.Point], needed[n.was.Point] = true, true
	}
	return err
}

// mark returns nil for a merge that is limited to a path, and for an undo.
func (p *MergePlan) mark() *mergeMark {
	if p.isPartial() || p.revert != nil {
		return nil
	}
	return &mergeMark{p.theirs.point(), p.leftOut}
}

func (w *patchWriter) writeMergeMarks() {
	if w.mark == nil {
		return
	}
	if w.theirs.Layer != w.ours.Layer {
		w.update(w.ours.mergeMarkKey(w.theirs.Layer), encode(w.mark))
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
