package drivehints

import (
	"maps"
	"sync"

	"agentdrive/metaserver/meta"
)

// AnyLayer stands for all layers in OrphanNotes.
const AnyLayer meta.LayerID = 0

// OrphanNotes has the layers that may have unresolved orphans, so that a search need not read every drive.
// It is no part of the state. The zero value is empty, and nil ignores notes.
type OrphanNotes struct {
	mu    sync.Mutex // guards noted; leaf
	noted map[meta.LayerID]uint64
}

// Note adds a layer, from a Raft index on.
func (n *OrphanNotes) Note(layer meta.LayerID, index uint64) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.noted == nil {
		n.noted = map[meta.LayerID]uint64{}
	}
	n.noted[layer] = max(n.noted[layer], index)
}

// Take removes and returns the layers, for a search of the state at a Raft index. Those with a later note also stay.
func (n *OrphanNotes) Take(applied uint64) map[meta.LayerID]bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	layers := map[meta.LayerID]bool{}
	for layer := range n.noted {
		layers[layer] = true
	}
	maps.DeleteFunc(n.noted, func(_ meta.LayerID, index uint64) bool { return index <= applied })
	return layers
}
