package server

import (
	"context"
	"errors"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// deleteSurplus deletes a page of the copies that moves have left on each server.
func (r *rebalancer) deleteSurplus(ctx context.Context) error {
	var all []error
	for _, s := range r.m.view.ChunkServers {
		if err := r.deleteSurplusOn(ctx, s.ID, false); !away(err) {
			all = append(all, err)
		}
	}
	for _, s := range r.m.view.Inactive {
		if s.Role == meta.ChunkServer && s.State == meta.ServerRemoved {
			all = append(all, r.deleteSurplusOn(ctx, chunk.ServerID(s.ID), true))
		}
	}
	return errors.Join(all...)
}

func (r *rebalancer) deleteSurplusOn(ctx context.Context, server chunk.ServerID, removed bool) error {
	ids, holders, err := r.surplusPage(server, removed)
	if err != nil || len(ids) == 0 {
		return err
	}
	if !removed {
		// A surplus copy goes only when the block's servers have it right now.
		for holder, expected := range holders {
			missing, err := r.m.findMissing(ctx, holder, expected)
			ids = slices.DeleteFunc(ids, func(id chunk.BlockID) bool {
				return err != nil && slices.Contains(expected, id) || slices.Contains(missing, meta.BlockCopy{ID: id, Server: holder})
			})
		}
		if len(ids) == 0 {
			return nil
		}
		err := r.m.ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
			return c.Delete(ctx, r.grant(chunk.RightDelete), ids)
		})
		if err != nil {
			return err
		}
	}
	op := &state.ForgetSurplus{}
	for _, id := range ids {
		op.Copies = append(op.Copies, meta.BlockCopy{ID: id, Server: server})
	}
	_, err = r.m.h.submit(ctx, op)
	r.m.progressed = err == nil
	return err
}

// surplusPage returns the next surplus copies on a server that may be deleted, and
// which of their blocks each other server should have.
func (r *rebalancer) surplusPage(server chunk.ServerID, removed bool) (ids []chunk.BlockID, holders map[chunk.ServerID][]chunk.BlockID, err error) {
	view, cfg := &r.m.view, &r.m.s.cfg
	before := cfg.Clock.Now().Add(-cfg.FreeGrace).UnixNano() // readers may hold the old location
	holders = map[chunk.ServerID][]chunk.BlockID{}
	err = r.m.withView(func(v kv.View) error {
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
			rec, ok, err := tree.Block(v, c.Block)
			if err != nil {
				return err
			}
			if !removed && ok && rec.State == tree.BlockLive {
				members := view.Holders(rec.PG, rec.Epoch)
				movingBack := slices.Contains(view.Members(rec.PG, view.Epoch()), server)
				if len(rec.Missing) > 0 || len(members) < view.Copies || movingBack || slices.Contains(members, server) {
					continue
				}
				for _, id := range members {
					holders[id] = append(holders[id], c.Block)
				}
			}
			ids = append(ids, c.Block)
		}
		return nil
	})
	return ids, holders, err
}
