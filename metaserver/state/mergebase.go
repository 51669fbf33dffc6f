package state

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A fork and its parent merge in both directions, against the source of the last merge or update.

// commonBase returns that state, or the fork's origin. An update is the later of the two if its
// source contains the merge that the parent has now. A merge is no base once a rollback of the
// fork has undone an update in it: the parent's own changes would seem reverted by the fork.
func commonBase(v kv.View, parent, fork tree.Space, l *layers.Layer) (layers.Point, error) {
	merged, mergedErr := parent.MergeBase(v, l)
	updated, err := tree.UpdateBase(v, fork, l)
	if err := cmp.Or(mergedErr, err); err != nil {
		return merged, err
	}
	if inMerge, err := tree.UpdateBase(v, spaceAt(merged), l); err != nil || inMerge.Pin > updated.Pin {
		return updated, err
	}
	if updated == l.Base {
		return merged, nil
	}
	if before, err := spaceAt(updated).MergeBase(v, l); err != nil || before != merged {
		return merged, err
	}
	return updated, nil
}

// directedMerge returns the merge of a fork into its parent or, for an update, the reverse.
func directedMerge(v kv.View, fork meta.DriveID, update bool) (m tree.Merge, target DriveState, err error) {
	if m, target, err = ForkMerge(v, fork); err != nil || !update {
		return m, target, err
	}
	m.Ours, m.Theirs = m.Theirs, m.Ours
	target, err = LoadDrive(v, fork)
	return m, target, err
}

// keepSource makes the source the base of the next merge or update. An earlier base stays
// if a rollback of the drive can return to it, or if it has files that a merge has left out.
func (x *Merge) keepSource(tx kv.Tx, version meta.ClusterVersion) error {
	d, driveErr := LoadDrive(tx, x.Drive)
	own, ownErr := layers.Get(tx, d.Layer)
	source, sourceErr := layers.Get(tx, x.Source.Layer)
	snapshots, err := Snapshots(tx, x.Drive)
	if err := cmp.Or(driveErr, ownErr, sourceErr, err); err != nil {
		return err
	}
	update := version >= meta.ClusterV4 && own.Base.Layer == source.ID
	markOf := func(s tree.Space) (layers.Point, error) {
		if update {
			return tree.UpdateBase(tx, s, own)
		}
		return s.MergeBase(tx, source)
	}
	if mark, err := markOf(d.Space()); err != nil {
		return err
	} else if version >= meta.ClusterV4 && mark != x.Source { // it was limited to a path
		return layers.Release(tx, x.Source)
	}
	needed := map[layers.Point]bool{}
	for _, s := range snapshots {
		mark, err := markOf(s.Space())
		if err != nil {
			return err
		}
		needed[mark] = true
	}
	if version >= meta.ClusterV4 {
		if err := addEarlierBases(tx, x.Drive, source.ID, needed); err != nil {
			return err
		}
		if err := addEarlierBases(tx, x.From.Drive, own.ID, needed); err != nil {
			return err
		}
	}
	if update {
		return layers.AddUpdated(tx, own, x.Source, needed)
	}
	return layers.AddMerged(tx, x.Source, needed)
}

// addEarlierBases is tree.AddEarlierBases for a drive and its snapshots.
func addEarlierBases(v kv.View, drive meta.DriveID, other meta.LayerID, needed map[layers.Point]bool) error {
	d, driveErr := LoadDrive(v, drive)
	snapshots, err := Snapshots(v, drive)
	if err := cmp.Or(driveErr, err); err != nil {
		return err
	}
	for _, s := range snapshots {
		if err := tree.AddEarlierBases(v, s.Space(), other, needed); err != nil {
			return err
		}
	}
	return tree.AddEarlierBases(v, d.Space(), other, needed)
}
