package tree

import (
	"bytes"
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// A drive records which pin of each fork it has merged. These marks are versioned with its
// files, so that a rollback also undoes them, and the fork can be merged again.

func (s Space) mergeMarkKey(fork meta.LayerID) []byte {
	return binary.BigEndian.AppendUint64(append(s.counterKey(), 'm'), uint64(fork))
}

// MergeBase returns the state against which the changes of one of the drive's forks count: the
// last merge that this version of the drive contains or, without one, the fork's origin.
func (s Space) MergeBase(v kv.View, fork *layers.Layer) (layers.Point, error) {
	var merged layers.Point
	ok, err := get(s.view(v), s.mergeMarkKey(fork.ID), &merged)
	if ok {
		return merged, err
	}
	return fork.Base, err
}

func (w *patchWriter) writeMergeMarks() {
	if w.theirs.Layer != w.ours.Layer {
		w.update(w.ours.mergeMarkKey(w.theirs.Layer), encode(&layers.Point{Layer: w.theirs.Layer, Pin: w.theirs.Pin}))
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
