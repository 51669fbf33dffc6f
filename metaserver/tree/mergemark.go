package tree

import (
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// A mark (record.MergeMark) says which pin of a fork a drive has merged last, which is the base of
// the next merge. A fork likewise has a mark for the pin of its parent that its last update brought.
//
// Marks are versioned like the drive's files. So a rollback to a snapshot from before a merge also
// takes back the mark, and merging the fork again brings the same changes again.

func (s Space) mergeMarkKey(source meta.LayerID) []byte {
	return binary.BigEndian.AppendUint64(append(s.counterKey(), 'm'), uint64(source))
}

// mergeMark reads the mark of the last merge or update from the layer source. It is zero if there was none.
func (s Space) mergeMark(v kv.View, source meta.LayerID) (mark record.MergeMark, found bool, err error) {
	found, err = get(s.view(v), s.mergeMarkKey(source), &mark)
	return mark, found, err
}

// MergeBase returns the state of a fork that this version of its parent has merged last.
// Without such a merge, it returns the fork's origin.
func (s Space) MergeBase(v kv.View, fork *layers.Layer) (layers.Point, error) {
	mark, found, err := s.mergeMark(v, fork.ID)
	if found {
		return mark.Point, err
	}
	return fork.Base, err
}

// UpdateBase returns the state of its parent that a version of a fork got by its last update.
// Without an update, it returns the fork's origin.
func UpdateBase(v kv.View, version Space, fork *layers.Layer) (layers.Point, error) {
	return version.MergeBase(v, &layers.Layer{ID: fork.Base.Layer, Base: fork.Base})
}

// SetUpdateBase gives a fork the mark of an update from a pin of its parent, and changes no file.
func (s Space) SetUpdateBase(tx kv.Tx, st Stamp, parent layers.Point) error {
	return s.ApplyPatch(tx, st, func(yield func(key, val []byte) bool) {
		yield(s.mergeMarkKey(parent.Layer), encode(&record.MergeMark{Point: parent}))
	})
}

// base completes m.Base with the mark that has made it the base, if there is such a mark.
// A mark is held by the drive that received the state: by Theirs if Base is a state of Ours, and otherwise by Ours.
func (m Merge) base(v kv.View) (planner.Base, error) {
	base := planner.Base{Point: m.Base.point()}
	if m.Base == m.Ours || m.Revert != nil {
		return base, nil
	}
	holder, crossed := m.Ours, m.Base.Layer == m.Ours.Layer
	if crossed {
		holder = m.Theirs
	}
	mark, _, err := holder.mergeMark(v, m.Base.Layer)
	if mark.Point != base.Point || err != nil {
		return base, err
	}
	theirs, err := layers.Get(v, m.Theirs.Layer)
	if err == nil {
		base.LeftOut, base.Crossed, base.Origin = mark.LeftOut, crossed, theirs.Base
	}
	if !crossed {
		base.SpentPushes = mark.SpentPushes
	}
	return base, err
}

// pushes pairs each snapshot of Ours with the base that an update had then. The snapshot's mark keeps that base pinned.
func (m Merge) pushes(v kv.View, o *MergeOptions) (pushes []planner.Push, _ error) {
	for _, snapshot := range o.Pushes {
		fork, err := layers.Get(v, snapshot.Layer)
		if err != nil {
			return nil, err
		}
		at, err := UpdateBase(v, snapshot, fork)
		if err != nil {
			return nil, err
		}
		base, err := Merge{Base: Space{Layer: at.Layer, Pin: at.Pin}, Ours: snapshot, Theirs: m.Theirs}.base(v)
		if err != nil {
			return nil, err
		}
		pushes = append(pushes, planner.Push{Snapshot: snapshot.point(), Base: base, Paths: o.PushedPaths[snapshot]})
	}
	return pushes, nil
}

// AddEarlierBases adds to needed the pins that a mark of s refers to besides its own, so that they are
// not released. These pins hold the files that the last merge or update from the layer other has left out.
func AddEarlierBases(v kv.View, s Space, other meta.LayerID, needed map[layers.Point]bool) error {
	mark, _, err := s.mergeMark(v, other)
	for _, n := range mark.LeftOut {
		needed[n.Dir.Point], needed[n.Was.Point] = true, true
	}
	return err
}

// retire is layers.Retire for a deleted drive. It also erases the drive's mark from its parent and
// from the parent's snapshots, which would otherwise keep a mark for each fork that they ever merged.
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

// isErasedMark reports whether k is the mark of a deleted fork. The patch of a rollback that was
// planned before the deletion may contain that mark, and must not write it again.
func (s Space) isErasedMark(v kv.View, k []byte) (bool, error) {
	if k[0] != prefixCounter || len(k) != len(s.mergeMarkKey(0)) {
		return false, nil
	}
	fork, err := layers.Find(v, meta.LayerID(binary.BigEndian.Uint64(k[len(k)-8:])))
	return err == nil && (fork == nil || fork.Retired), err
}
