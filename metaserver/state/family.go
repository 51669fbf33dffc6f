package state

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A family is a drive and all that was forked from it. This file reads their relations.

// History answers meta.HistoryCall.
func History(v kv.View, drive meta.DriveID, usage bool) (h meta.DriveHistory, err error) {
	d, err := LiveDrive(v, drive)
	if err != nil {
		return h, err
	}
	snapshots, snapshotsErr := Snapshots(v, drive)
	for _, s := range snapshots {
		h.Snapshots = append(h.Snapshots, s.SnapshotInfo)
	}
	var scheduleErr, ancestorsErr, forksErr error
	h.Schedule, scheduleErr = ScheduleOf(v, drive)
	h.Ancestors, ancestorsErr = ancestors(v, d.Layer)
	h.Forks, forksErr = forkNames(v, d.Layer)
	t, err := history.Find(v, drive)
	if t.IsOn() {
		h.Timeline = new(meta.TimelineStatus)
		*h.Timeline, err = t.Status(v)
	}
	if err := cmp.Or(err, snapshotsErr, scheduleErr, ancestorsErr, forksErr); err != nil || !usage {
		return h, err
	}
	total, _, statsErr := d.Space().Stats(v)
	h.OwnBytes, err = d.Space().OwnBytes(v)
	h.SharedBytes = total - h.OwnBytes
	return h, cmp.Or(statsErr, err)
}

func isDeleted(v kv.View, drive meta.DriveID) (bool, error) {
	var d DriveState
	ok, err := load(v, keyDrive(drive), &d)
	return !ok || d.Dropped, err
}

func ancestors(v kv.View, id meta.LayerID) (list []meta.Ancestor, err error) {
	l, err := layers.Find(v, id)
	for err == nil && l != nil && l.Depth > 0 {
		a := meta.Ancestor{Snapshot: l.Snapshot, Forked: l.Forked}
		l, err = layers.Get(v, l.Base.Layer)
		if err == nil {
			a.ID, a.Drive = l.Drive, l.Name
			a.Deleted, err = isDeleted(v, l.Drive)
			list = append(list, a)
		}
	}
	return list, err
}

func forkNames(v kv.View, id meta.LayerID) (names []string, err error) {
	forks, err := layers.Forks(v, id)
	for i := 0; i < len(forks) && err == nil; i++ {
		var deleted bool
		deleted, err = isDeleted(v, forks[i].Drive)
		if !deleted && !forks[i].Drive.IsSnapshot() {
			names = append(names, forks[i].Name)
		}
	}
	return names, err
}

// Descendants answers meta.CallDescendants.
func Descendants(v kv.View, drive meta.DriveID) (map[string]meta.DriveID, error) {
	found := map[string]meta.DriveID{}
	first, err := layerOfAnyDrive(v, drive)
	if err != nil || first == 0 {
		return found, err
	}
	for queue := []meta.LayerID{first}; len(queue) > 0; queue = queue[1:] {
		forks, err := layers.Forks(v, queue[0])
		if err != nil {
			return nil, err
		}
		for _, fork := range forks {
			queue = append(queue, fork.ID)
			if deleted, err := isDeleted(v, fork.Drive); err != nil {
				return nil, err
			} else if !deleted && !fork.Drive.IsSnapshot() {
				found[fork.Name] = fork.Drive
			}
		}
	}
	return found, nil
}

// layerOfAnyDrive also finds the layer of a drive whose record is gone. It returns 0 if the layer is gone too.
func layerOfAnyDrive(v kv.View, drive meta.DriveID) (meta.LayerID, error) {
	if d, err := LoadDrive(v, drive); !errs.Is(err, errs.NotExist) {
		return d.Layer, err
	}
	all, err := layers.All(v)
	for _, l := range all {
		if l.Drive == drive {
			return l.ID, err
		}
	}
	return 0, err
}

// ForkMerge returns the merge of a fork, as it is now, into its parent.
func ForkMerge(v kv.View, fork meta.DriveID) (m tree.Merge, parent DriveState, err error) {
	d, driveErr := LiveDrive(v, fork)
	l, err := layers.Find(v, d.Layer)
	if err := cmp.Or(driveErr, err); err != nil {
		return m, parent, err
	}
	if l == nil || l.Depth == 0 {
		return m, parent, errs.E("", errs.Invalid, fmt.Sprintf("drive %q is not a fork", d.Name), nil).
			WithHint("name a drive that `agentdrive drive fork` has made")
	}
	base, err := layers.Get(v, l.Base.Layer)
	if err != nil {
		return m, parent, err
	}
	parent, err = LiveDrive(v, base.Drive)
	if errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.NotExist, fmt.Sprintf("drive %q, the parent of %q, was deleted", base.Name, d.Name), nil).
			WithHint("use the fork in its place")
	}
	if err != nil {
		return m, parent, err
	}
	since, err := commonBase(v, parent.Space(), d.Space(), l)
	return tree.Merge{Base: spaceAt(since), Ours: parent.Space(), Theirs: d.Space()}, parent, err
}

func familyOf(v kv.View, id meta.LayerID) (root meta.LayerID, err error) {
	l, err := layers.Find(v, id)
	if l == nil {
		return id, err
	}
	return l.Root, err
}

// hasOlderRelative reports whether a living drive of a layer's family is older than it.
func hasOlderRelative(v kv.View, l *layers.Layer) (found bool, err error) {
	scanErr := EachGroupDrive(v, 0, func(d *DriveState) bool {
		if !d.Dropped && d.Layer >= l.Root && d.Layer < l.ID {
			var root meta.LayerID
			root, err = familyOf(v, d.Layer)
			found = err == nil && root == l.Root
		}
		return !found && err == nil
	})
	return found, cmp.Or(err, scanErr)
}

// BlockOwner says to whom the blocks of a layer belong. They may outlive their drive.
type BlockOwner struct {
	// Writer is the drive that chunk servers have recorded for them.
	Writer meta.DriveID
	// Keeper is that drive or, after its deletion, the oldest living one of the family.
	Keeper DriveState

	root meta.DriveID // the first of the family, if the writer was deleted
}

// BlockOwners returns the owner for each layer of the group.
func BlockOwners(v kv.View) (map[meta.LayerID]BlockOwner, error) {
	drives, drivesErr := GroupDrives(v)
	all, layersErr := layers.All(v)
	owners := map[meta.LayerID]BlockOwner{}
	for _, d := range drives {
		owners[d.Layer] = BlockOwner{Writer: d.ID, Keeper: d}
	}
	living := func(l layers.Layer) bool { return !l.Retired && !owners[l.ID].Keeper.Dropped }
	oldest := map[meta.LayerID]DriveState{}
	for _, l := range all {
		if living(l) && oldest[l.Root].ID == 0 {
			oldest[l.Root] = owners[l.ID].Keeper
		}
	}
	for _, l := range all { // a root comes before its family
		if !living(l) {
			owners[l.ID] = BlockOwner{l.Drive, oldest[l.Root], cmp.Or(owners[l.Root].Writer, l.Drive)}
		}
	}
	return owners, cmp.Or(drivesErr, layersErr)
}

// ForeignBlocks returns the writer of each block in a drive's maps that a relative wrote.
func ForeignBlocks(v kv.View, drive meta.DriveID, maps []*meta.MapResult) (map[chunk.BlockID]meta.DriveID, error) {
	if !slices.ContainsFunc(maps, func(m *meta.MapResult) bool { return len(m.Blocks) > 0 }) {
		return nil, nil
	}
	d, driveErr := LoadDrive(v, drive)
	l, err := layers.Find(v, d.Layer)
	if err := cmp.Or(driveErr, err); err != nil || l == nil {
		return nil, err
	}
	writers, seen := map[chunk.BlockID]meta.DriveID{}, map[chunk.BlockID]bool{}
	for _, m := range maps {
		for _, b := range m.Blocks {
			if seen[b.ID] {
				continue
			}
			seen[b.ID] = true
			rec, _, err := tree.Block(v, b.ID)
			if err == nil && rec.Layer != l.ID {
				l, err = layers.Get(v, rec.Layer)
			}
			if err != nil {
				return nil, err
			}
			if l.Drive != drive {
				writers[b.ID] = l.Drive
			}
		}
	}
	return writers, nil
}

// CheckFamilies verifies the pins and undo tables of a group against their users.
func CheckFamilies(v kv.View, report func(problem string)) error {
	var held []layers.Point
	merges, mergesErr := Merges(v)
	for _, m := range merges {
		held = append(held, m.Source)
	}
	err := scanRecords(v, prefix(spaceSnapshot), func(s *Snapshot) bool {
		held = append(held, s.At)
		return true
	})
	histories, historiesErr := history.All(v)
	for _, t := range histories {
		pins, pinsErr := t.Pins(v)
		held, err = append(held, pins...), cmp.Or(err, pinsErr)
	}
	if err := cmp.Or(mergesErr, historiesErr, err); err != nil {
		return err
	}
	return layers.Check(v, held, report)
}
