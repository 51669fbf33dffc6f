// Package drivehints has what a replica keeps in memory so that it need not read all drives. The state
// machine writes the hints while other goroutines read them. No result of a Raft entry depends on them.
package drivehints

import (
	"slices"
	"sync"

	"agentdrive/metaserver/meta"
)

// rememberedNames is at least how many changes of drive names a replica remembers.
const rememberedNames = 10_000

// Hints is safe for concurrent use. The zero value is empty, and nil ignores notes.
type Hints struct {
	orphans OrphanNotes

	mu      sync.Mutex                    // guards the rest; leaf
	byLayer map[meta.LayerID]meta.DriveID // the reader checks these against the state
	names   []namedAt                     // in group 0
	forgot  uint64                        // changes up to this Raft index may be missing in names
}

type namedAt struct {
	index uint64
	name  string
}

func (h *Hints) locked(use func()) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	use()
}

// Orphans returns the layers in which the replica has made orphans.
func (h *Hints) Orphans() *OrphanNotes {
	if h == nil {
		return nil
	}
	return &h.orphans
}

// NoteName remembers that the entry at a Raft index may change the drive of a name.
func (h *Hints) NoteName(index uint64, name string) {
	h.locked(func() {
		h.names = append(h.names, namedAt{index, name})
		if len(h.names) > 2*rememberedNames {
			for _, old := range h.names[:rememberedNames] {
				h.forgot = max(h.forgot, old.index)
			}
			h.names = slices.Delete(h.names, 0, rememberedNames)
		}
	})
}

// ForgetNames remembers that the entry at a Raft index may change the drive of any name.
func (h *Hints) ForgetNames(index uint64) {
	h.locked(func() { h.names, h.forgot = nil, max(h.forgot, index) })
}

// ChangedNames returns the names that were noted after the Raft index since, and whether those are all.
func (h *Hints) ChangedNames(since uint64) (names []string, known bool) {
	h.locked(func() {
		for _, change := range h.names {
			if change.index > since {
				names = append(names, change.name)
			}
		}
		known = since >= h.forgot
	})
	slices.Sort(names)
	return slices.Compact(names), known
}

// NoteDrive remembers which drive has a layer.
func (h *Hints) NoteDrive(layer meta.LayerID, id meta.DriveID) {
	h.locked(func() {
		if h.byLayer == nil {
			h.byLayer = map[meta.LayerID]meta.DriveID{}
		}
		h.byLayer[layer] = id
	})
}

// ForgetDrive undoes NoteDrive.
func (h *Hints) ForgetDrive(layer meta.LayerID) { h.locked(func() { delete(h.byLayer, layer) }) }

// DriveOf returns the drive that was noted for a layer, or 0.
func (h *Hints) DriveOf(layer meta.LayerID) (id meta.DriveID) {
	h.locked(func() { id = h.byLayer[layer] })
	return id
}
