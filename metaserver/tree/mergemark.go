package tree

import (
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
		if len(k) == len(w.ours.counterKey()) {
			return nil
		}
		val, _, err := w.theirs.v.Get(k)
		w.update(k, val)
		return err
	}))
}
