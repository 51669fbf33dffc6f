package state

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A fork and its parent merge in both directions: a merge brings the fork's changes into the parent,
// and an update brings the parent's changes into the fork. Each leaves a mark in its target, with the
// pin of its source (tree/mergemark.go). The source of the later one is the base of the next merge or
// update, because both drives contain that state. For example:
//
//	event                                      base afterwards
//	the fork is made from the parent's pin P1  P1, the origin
//	a merge takes the fork's pin F1            F1
//	an update takes the parent's pin P2        P2
//	a rollback of the fork undoes the update   F1, because it also takes back the fork's mark

// commonBase returns the base of the next merge or update between a fork, whose layer is l, and its parent.
//
// Pins of two layers cannot be compared, so the marks themselves tell which is later: the update is,
// if the parent's state that it brought already had the parent's present merge mark.
//
// There is one exception. If a rollback of the fork has taken back an update that the merged state
// contained, that state is no base. It has changes of the parent that the fork now lacks, so the next
// merge would remove them from the parent. The fork's present update mark is used instead.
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

// directedMerge returns the merge of a fork into its parent or, for an update, of the parent into the fork.
func directedMerge(v kv.View, fork meta.DriveID, update bool) (m tree.Merge, target DriveState, err error) {
	if m, target, err = ForkMerge(v, fork); err != nil || !update {
		return m, target, err
	}
	m.Ours, m.Theirs = m.Theirs, m.Ours
	target, err = LoadDrive(v, fork)
	return m, target, err
}

// keepSource runs when a merge or an update has been applied. It keeps the pin of the source, which is now
// the base, and releases the pins of earlier bases. An earlier base stays if a snapshot's mark names it,
// since a rollback can return to that mark, or if it holds files that a merge has left out.
func (x *Merge) keepSource(tx kv.Tx, version meta.ClusterVersion) error {
	d, driveErr := LoadDrive(tx, x.Drive)
	own, ownErr := layers.Get(tx, d.Layer)
	source, sourceErr := layers.Get(tx, x.Source.Layer)
	snapshots, err := Snapshots(tx, x.Drive)
	if err := cmp.Or(driveErr, ownErr, sourceErr, err); err != nil {
		return err
	}
	update := version >= meta.GateMergeOptions && own.Base.Layer == source.ID
	markOf := func(s tree.Space) (layers.Point, error) {
		if update {
			return tree.UpdateBase(tx, s, own)
		}
		return s.MergeBase(tx, source)
	}
	if mark, err := markOf(d.Space()); err != nil {
		return err
	} else if version >= meta.GateMergeOptions && mark != x.Source { // a merge of one path, a fast-forward or an undo writes no mark
		if version >= meta.GatePartialMergeStubs && source.Base.Layer == own.ID { // no pin in Merged will keep a stub for the fork's blocks
			if err := layers.Lend(tx, source.ID); err != nil {
				return err
			}
		}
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
	if version >= meta.GateMergeOptions {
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
