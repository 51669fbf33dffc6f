package server

import (
	"context"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// listed tells a chunk server whether its copy or shard counts as the published one. That stays
// so while it waits for deletion, because backups and older extent maps still name it.
func (r *replicaSet) listed(ctx context.Context, q *meta.ListedCall) (*meta.ListedReply, error) {
	h, err := r.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	var rec tree.BlockRec
	var known, movedAway bool
	id := q.Copy.ID
	err = h.view(func(v kv.View) (err error) {
		if err := state.CheckResident(v, q.Drive); err != nil {
			return err
		}
		if id, rec, known, err = tree.BlockOfPiece(v, q.Copy.ID); known && err == nil {
			movedAway, err = tree.WasListed(v, q.Copy)
		}
		return err
	})
	if err != nil || !known || movedAway {
		return &meta.ListedReply{Listed: movedAway}, err
	}
	view, err := h.env.Cluster.Map(ctx, false)
	if err == nil && view.Epoch() < rec.Epoch {
		view, err = h.env.Cluster.Map(ctx, true)
	}
	if err != nil {
		return nil, err
	}
	return &meta.ListedReply{Listed: lists(view, id, &rec, q.Copy)}, nil
}

func lists(view *meta.MapReply, id chunk.BlockID, rec *tree.BlockRec, x meta.BlockCopy) bool {
	intact := func(x meta.BlockCopy) bool { return !slices.Contains(rec.Missing, x.Server) }
	if rec.Cold == nil && (view.Pruned(rec.Epoch) || view.Epoch() < rec.Epoch) {
		return intact(x) // it may be anywhere, until the rebalancer has found it
	}
	// If all copies are lost, only a disk that is put back can bring one.
	pieces := rec.Pieces(id, view)
	return slices.Contains(pieces, x) && (intact(x) || !slices.ContainsFunc(pieces, intact))
}
