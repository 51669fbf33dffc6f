package state

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// rememberedNames is at least how many changes of drive names a replica remembers.
const rememberedNames = 10_000

// driveCache saves a replica from reading all drives. It is only in memory, and no result of an entry depends on it.
type driveCache struct {
	orphans OrphanNotes

	mu      sync.Mutex                    // guards the rest; leaf
	byLayer map[meta.LayerID]meta.DriveID // hints, which are checked against the state
	names   []namedAt                     // in group 0
	forgot  uint64                        // changes up to this Raft index may be missing in names
}

type namedAt struct {
	index uint64
	name  string
}

// noteCommand remembers which name of a drive a command may change, or that it may bring orphans from elsewhere.
func (c *driveCache) noteCommand(index uint64, op Internal) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch op := op.(type) {
	case *CreateDrive:
		c.names = append(c.names, namedAt{index, op.Name})
	case *CreateFork:
		c.names = append(c.names, namedAt{index, op.Name})
	case *MarkDrive:
		c.names = append(c.names, namedAt{index, op.Name})
	case *RemoveDrive:
		c.names = append(c.names, namedAt{index, op.Name})
	case *ListMoved, *RelistDrive, *Recovered:
		c.names, c.forgot = nil, max(c.forgot, index)
	case *Import:
		c.names, c.forgot = nil, max(c.forgot, index)
		c.orphans.Note(AnyLayer, index)
	case *ReceiveMove, *AdvanceMove:
		c.orphans.Note(AnyLayer, index)
	}
	if len(c.names) > 2*rememberedNames {
		for _, old := range c.names[:rememberedNames] {
			c.forgot = max(c.forgot, old.index)
		}
		c.names = slices.Delete(c.names, 0, rememberedNames)
	}
}

// ChangedNames returns the names whose drives may have changed after the Raft index since, unless that is too long ago.
// The replica must have applied each entry after since itself, as it has while it leads in one term.
func (m *Machine) ChangedNames(since uint64) (names []string, known bool) {
	c := m.drives
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, change := range c.names {
		if change.index > since {
			names = append(names, change.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), since >= c.forgot
}

// OrphanNotes has the layers in which this replica has made orphans.
func (m *Machine) OrphanNotes() *OrphanNotes {
	if m.drives == nil {
		return nil
	}
	return &m.drives.orphans
}

// DrivesOf returns the drives that have these layers, by id; with AnyLayer, all.
func (m *Machine) DrivesOf(v kv.View, layers map[meta.LayerID]bool) ([]DriveState, error) {
	if layers[AnyLayer] {
		return GroupDrives(v)
	}
	return m.drives.drivesOf(v, layers)
}

func (c *driveCache) noteDrive(d *DriveState) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byLayer[d.Layer] = d.ID
}

func (c *driveCache) forgetDrive(d *DriveState) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byLayer, d.Layer)
}

// driveOf returns a hint, or 0.
func (c *driveCache) driveOf(layer meta.LayerID) meta.DriveID {
	if c == nil {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byLayer[layer]
}

// drivesOf returns the drives that have these layers, by id. It reads all drives only if it lacks a hint.
func (c *driveCache) drivesOf(v kv.View, layers map[meta.LayerID]bool) (drives []DriveState, _ error) {
	for _, layer := range slices.Sorted(maps.Keys(layers)) {
		var d DriveState
		if found, err := load(v, keyDrive(c.driveOf(layer)), &d); err != nil {
			return nil, err
		} else if !found || d.Layer != layer {
			all, err := GroupDrives(v)
			for i := range all {
				c.noteDrive(&all[i])
			}
			return slices.DeleteFunc(all, func(d DriveState) bool { return !layers[d.Layer] }), err
		}
		drives = append(drives, d)
	}
	slices.SortFunc(drives, func(a, b DriveState) int { return cmp.Compare(a.ID, b.ID) })
	return drives, nil
}
