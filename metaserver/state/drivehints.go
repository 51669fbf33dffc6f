package state

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/drivehints"
	"agentdrive/metaserver/meta"
)

// noteCommand remembers which name of a drive a command may change, or that it may bring orphans from elsewhere.
func (m *Machine) noteCommand(index uint64, op Internal) {
	switch op := op.(type) {
	case *CreateDrive:
		m.drives.NoteName(index, op.Name)
	case *CreateFork:
		m.drives.NoteName(index, op.Name)
	case *MarkDrive:
		m.drives.NoteName(index, op.Name)
	case *RemoveDrive:
		m.drives.NoteName(index, op.Name)
	case *ListMoved, *RelistDrive, *Recovered:
		m.drives.ForgetNames(index)
	case *Import:
		m.drives.ForgetNames(index)
		m.OrphanNotes().Note(drivehints.AnyLayer, index)
	case *ReceiveMove, *AdvanceMove:
		m.OrphanNotes().Note(drivehints.AnyLayer, index)
	}
}

// ChangedNames returns the names whose drives may have changed after the Raft index since, unless that is too long ago.
// The replica must have applied each entry after since itself, as it has while it leads in one term.
func (m *Machine) ChangedNames(since uint64) (names []string, known bool) {
	return m.drives.ChangedNames(since)
}

// OrphanNotes has the layers in which this replica has made orphans.
func (m *Machine) OrphanNotes() *drivehints.OrphanNotes { return m.drives.Orphans() }

// DrivesOf returns the drives that have these layers, by id. It reads all drives only if it lacks a hint, or for drivehints.AnyLayer.
func (m *Machine) DrivesOf(v kv.View, layers map[meta.LayerID]bool) (drives []DriveState, _ error) {
	if layers[drivehints.AnyLayer] {
		return GroupDrives(v)
	}
	for _, layer := range slices.Sorted(maps.Keys(layers)) {
		var d DriveState
		if found, err := load(v, keyDrive(m.drives.DriveOf(layer)), &d); err != nil {
			return nil, err
		} else if !found || d.Layer != layer {
			all, err := GroupDrives(v)
			for i := range all {
				m.drives.NoteDrive(all[i].Layer, all[i].ID)
			}
			return slices.DeleteFunc(all, func(d DriveState) bool { return !layers[d.Layer] }), err
		}
		drives = append(drives, d)
	}
	slices.SortFunc(drives, func(a, b DriveState) int { return cmp.Compare(a.ID, b.ID) })
	return drives, nil
}
