package maintenance

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// deleteSurplus deletes a page of the copies that moves have left on each server.
func (r *Rebalancer) deleteSurplus(ctx context.Context) error {
	var all []error
	for _, s := range r.m.Map.ChunkServers {
		all = append(all, ignoring(r.deleteSurplusOn(ctx, s.ID, false), Away))
	}
	for _, s := range r.m.Map.Inactive {
		if s.Role == meta.ChunkServer && s.State == meta.ServerRemoved {
			all = append(all, r.deleteSurplusOn(ctx, chunk.ServerID(s.ID), true))
		}
	}
	return errors.Join(all...)
}

func (r *Rebalancer) deleteSurplusOn(ctx context.Context, server chunk.ServerID, removed bool) error {
	ids, replicas, err := r.surplusPage(server, removed)
	if err != nil || len(ids) == 0 {
		return err
	}
	if !removed {
		// A surplus copy goes only when the block's servers have it right now.
		for replica, expected := range replicas {
			missing, err := r.m.findMissing(ctx, replica, slices.Compact(slices.SortedFunc(maps.Values(expected), compareIDs)))
			ids = slices.DeleteFunc(ids, func(id chunk.BlockID) bool {
				piece, ok := expected[id]
				return ok && (err != nil || slices.Contains(missing, meta.BlockCopy{ID: piece, Server: replica}))
			})
		}
		if len(ids) == 0 {
			return nil
		}
		err := r.m.askToDelete(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
			return c.Delete(ctx, r.Grant(chunk.RightDelete), ids)
		})
		if err != nil {
			return err
		}
	}
	op := &state.ForgetSurplus{}
	for _, id := range ids {
		op.Copies = append(op.Copies, meta.BlockCopy{ID: id, Server: server})
	}
	err = r.m.Group.Submit(ctx, op)
	r.m.progressed = err == nil
	return err
}

func compareIDs(a, b chunk.BlockID) int { return bytes.Compare(a[:], b[:]) }

// replacements maps surplus copies to the pieces that take their place on one server.
type replacements map[chunk.BlockID]chunk.BlockID

// surplusPage returns the next surplus copies on a server that may be deleted, and
// for each of them the piece of its block that each other server should have.
func (r *Rebalancer) surplusPage(server chunk.ServerID, removed bool) (ids []chunk.BlockID, replicas map[chunk.ServerID]replacements, err error) {
	view := &r.m.Map
	before := r.m.Clock.Now().Add(-r.m.FreeGrace).UnixNano() // readers may hold the old location
	replicas = map[chunk.ServerID]replacements{}
	cold, err := r.m.newColdPlanner()
	if err != nil {
		return nil, nil, err
	}
	err = r.m.readToDelete(func(v kv.View) error {
		page, err := tree.SurplusList(v, server, r.surplusAfter[server], chunk.MaxPerCall)
		if err != nil {
			return err
		}
		delete(r.surplusAfter, server)
		if len(page) == chunk.MaxPerCall {
			r.surplusAfter[server] = page[len(page)-1].Block
		}
		for _, c := range page {
			if !removed && c.Since >= before {
				continue
			}
			id, rec, current, err := tree.BlockOfPiece(v, c.Block)
			if err != nil {
				return err
			}
			if !removed && rec.State == tree.BlockLive {
				pieces, wanted := rec.Pieces(id, view), view.Copies
				var next []chunk.ServerID // the servers that this piece may be moving to
				switch {
				case c.Block == id && (rec.Cold == nil || cold.thaws(&rec)):
					next = view.Members(rec.PG, view.Epoch())
				case c.Block != id && current:
					next = without(cold.shardServers(&rec), rec.Cold.Servers)
				}
				if rec.Cold != nil {
					wanted = len(rec.Cold.Servers)
				}
				if len(rec.Missing) > 0 || len(pieces) < wanted || slices.Contains(next, server) ||
					slices.Contains(pieces, meta.BlockCopy{ID: c.Block, Server: server}) {
					continue
				}
				for _, p := range pieces {
					if replicas[p.Server] == nil {
						replicas[p.Server] = replacements{}
					}
					replicas[p.Server][c.Block] = p.ID
				}
			}
			ids = append(ids, c.Block)
		}
		return nil
	})
	return ids, replicas, err
}
