package usage

import (
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// HistorySpace is what deleting a drive's history would free, in bytes.
type HistorySpace struct {
	Total    uint64 // per copy
	Metadata uint64 // the log and inline data

	copies map[placement]uint64
	shards map[chunk.ServerID]uint64
}

type placement struct {
	pg    uint32
	epoch uint64
}

// On returns the bytes on one chunk server.
func (h *HistorySpace) On(server chunk.ServerID, m *meta.MapReply) uint64 {
	bytes := h.shards[server]
	for at, n := range h.copies { // the order does not matter
		if slices.Contains(m.Members(at.pg, at.epoch), server) {
			bytes += n
		}
	}
	return bytes
}

func (f *Family) historyOf(drive meta.DriveID) *HistorySpace {
	if f.histories[drive] == nil {
		f.histories[drive] = &HistorySpace{copies: map[placement]uint64{}, shards: map[chunk.ServerID]uint64{}}
	}
	return f.histories[drive]
}

// addToHistory takes a nil block for inline data.
func (f *Family) addToHistory(only holder, bytes uint64, block *tree.BlockRec) {
	if only.Snapshot != History {
		return
	}
	h := f.historyOf(only.Drive)
	switch h.Total += bytes; {
	case block == nil:
		h.Metadata += bytes
	case block.Cold == nil:
		h.copies[placement{block.PG, block.Epoch}] += bytes
	case !block.Cold.InS3():
		for _, server := range block.Cold.Servers {
			h.shards[server] += bytes/uint64(block.Cold.Scheme.Data) + 1
		}
	}
}

// OfHistories measures histories, by reading all extents of their families.
func OfHistories(v kv.View, list []*history.Timeline) ([]*HistorySpace, error) {
	all, err := layers.All(v)
	if err != nil {
		return nil, err
	}
	roots, members := map[meta.LayerID]meta.LayerID{}, map[meta.LayerID][]layers.Layer{}
	for _, l := range all {
		roots[l.ID], members[l.Root] = l.Root, append(members[l.Root], l)
	}
	var spaces []*HistorySpace
	families := map[meta.LayerID]*Family{}
	for _, t := range list {
		root := roots[t.Layer]
		if families[root] == nil {
			if families[root], err = measure(v, members[root]); err != nil {
				return nil, err
			}
		}
		h := families[root].historyOf(t.Drive)
		h.Total, h.Metadata = h.Total+t.Bytes, h.Metadata+t.Bytes
		spaces = append(spaces, h)
	}
	return spaces, nil
}
