package usage

import (
	"maps"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// Unreadable returns those of the blocks that no file of a drive or a snapshot has, or can get again.
// Only a Base, or a deletion in progress, keeps them. For a block in a user's bucket, a file that
// IsRemoved does not count, because a refresh leaves such files behind.
func Unreadable(v kv.View, blocks map[chunk.BlockID]bool) (map[chunk.BlockID]bool, error) {
	left := maps.Clone(blocks)
	if len(left) == 0 {
		return left, nil
	}
	spaces, err := readable(v)
	for i := 0; i < len(spaces) && len(left) > 0 && err == nil; i++ {
		err = spaces[i].EachUse(v, left, func(ino meta.Ino, id chunk.BlockID, _ uint64) error {
			rec, _, err := tree.Block(v, id)
			removed := false
			if err == nil && rec.Source() != nil {
				removed, err = IsRemoved(v, spaces[i], ino)
			}
			if !removed {
				delete(left, id)
			}
			return err
		})
	}
	return left, err
}

// IsRemoved reports whether a file has lost its last name, and stays only because a mount still knows its inode.
func IsRemoved(v kv.View, space tree.Space, ino meta.Ino) (bool, error) {
	res, err := space.Read(v, &meta.GetAttr{Ino: ino})
	return err == nil && res.(*meta.AttrResult).Attr.Nlink == 0, err
}

func readable(v kv.View) (spaces []tree.Space, err error) {
	merges, err := state.Merges(v)
	if err != nil {
		return nil, err
	}
	for _, m := range merges {
		spaces = append(spaces, tree.Space{Layer: m.Source.Layer, Pin: m.Source.Pin})
	}
	drives, err := livingDrives(v)
	for i := 0; i < len(drives) && err == nil; i++ {
		var snapshots []state.Snapshot
		snapshots, err = state.Snapshots(v, drives[i].ID)
		spaces = append(spaces, drives[i].Space())
		for _, s := range snapshots {
			spaces = append(spaces, s.Space())
		}
	}
	return slices.Compact(spaces), err
}

func livingDrives(v kv.View) ([]state.DriveState, error) {
	drives, err := state.GroupDrives(v)
	return slices.DeleteFunc(drives, func(d state.DriveState) bool { return d.Dropped || d.ID.IsSnapshot() }), err
}

// Base is a state that forks keep for their merges: the one from which they or their
// ancestors were made, their own at a merge, or their parent's at an update.
type Base struct {
	tree.Space
	Forks []string
}

// Bases lists those of a group.
func Bases(v kv.View) (bases []Base, err error) {
	drives, err := livingDrives(v)
	index := map[layers.Point]int{}
	add := func(p layers.Point, fork string) {
		if _, known := index[p]; !known {
			index[p], bases = len(bases), append(bases, Base{Space: tree.Space{Layer: p.Layer, Pin: p.Pin}})
		}
		bases[index[p]].Forks = append(bases[index[p]].Forks, fork)
	}
	for i := 0; i < len(drives) && err == nil; i++ {
		var l *layers.Layer
		if l, err = layers.Find(v, drives[i].Layer); l == nil {
			continue
		}
		for _, pin := range l.Merged {
			add(layers.Point{Layer: l.ID, Pin: pin}, drives[i].Name)
		}
		// The pins of a deleted parent are pruned, and no merge reads them.
		if slices.ContainsFunc(drives, func(d state.DriveState) bool { return d.Layer == l.Base.Layer }) {
			for _, pin := range l.Updated {
				add(layers.Point{Layer: l.Base.Layer, Pin: pin}, drives[i].Name)
			}
		}
		for err == nil && l.Depth > 0 {
			add(l.Base, drives[i].Name)
			l, err = layers.Get(v, l.Base.Layer)
		}
	}
	return bases, err
}
