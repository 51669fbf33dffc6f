package maintenance

import (
	"context"
	"errors"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// Bounds of one call, so that it ends within callTimeout.
const (
	repairBatch = 256
	repairBytes = 64 << 20
)

// Repairer works off the repair list of one group.
type Repairer struct {
	*Worker
	seen   map[meta.BlockCopy]bool          // missing copies of the previous pass
	copies map[chunk.ServerID]chunk.BlockID // where the repair of a server continues
}

// NewRepairer returns a Repairer that works through r.
func NewRepairer(m *Worker) *Repairer {
	return &Repairer{Worker: m, copies: map[chunk.ServerID]chunk.BlockID{}}
}

// Repair brings missing copies to the servers that lack them: each pulls from
// a member that has the block. A copy is looked at in the pass after it was
// first seen, because a slow third write reports itself meanwhile.
func (r *Repairer) Repair(ctx context.Context) error {
	var all []error
	seen := map[meta.BlockCopy]bool{}
	for _, target := range r.Map.ChunkServers {
		due, err := r.due(target.ID, seen)
		if err != nil {
			return err
		}
		if len(due) > 0 {
			copies, err := r.repairShards(ctx, target.ID, due)
			all = append(all, err, r.repairServer(ctx, target.ID, copies))
		}
	}
	r.seen = seen
	return errors.Join(all...)
}

// due lists the copies that one server should pull now, and notes in seen
// those that come up.
func (r *Repairer) due(target chunk.ServerID, seen map[meta.BlockCopy]bool) ([]tree.RepairItem, error) {
	var list []tree.RepairItem
	err := r.Read(func(v kv.View) (err error) {
		list, err = tree.RepairList(v, target, r.copies[target], 2*repairBatch)
		return err
	})
	if err != nil {
		return nil, err
	}
	var due []tree.RepairItem
	full, size := false, 0
	for _, it := range list {
		c := meta.BlockCopy{ID: it.Block, Server: target}
		seen[c] = true
		if !r.seen[c] || full {
			continue
		}
		due = append(due, it)
		size += int(it.Len)
		full = len(due) == repairBatch || size >= repairBytes
	}
	switch {
	case full || len(list) == 2*repairBatch && len(due) > 0:
		r.copies[target] = due[len(due)-1].Block
	case len(list) < 2*repairBatch:
		delete(r.copies, target) // the end: begin again
	}
	return due, nil
}

// repairServer has one server pull what it lacks. A source that is away or
// turns out to lack the block is followed by the next member.
func (r *Repairer) repairServer(ctx context.Context, target chunk.ServerID, due []tree.RepairItem) error {
	left, err := r.sources(target, due)
	if err != nil {
		return err
	}
	var failed error
	for len(left) > 0 {
		by := map[chunk.ServerID][]chunk.BlockID{}
		for _, it := range due {
			if from := left[it.Block]; len(from) > 0 {
				by[from[0]] = append(by[from[0]], it.Block)
				left[it.Block] = from[1:]
			}
		}
		if len(by) == 0 {
			return failed // tried everywhere
		}
		for _, src := range r.Map.ChunkServers {
			if len(by[src.ID]) == 0 {
				continue
			}
			done, err := r.pull(ctx, target, src, by[src.ID])
			for _, c := range done {
				delete(left, c.ID)
			}
			if err != nil {
				failed = err
			}
			if r.up[target] != nil {
				return nil // away: the list waits for it
			}
		}
	}
	return nil
}

// pull has target pull blocks from src, and takes those it now has off the
// list.
func (r *Repairer) pull(ctx context.Context, target chunk.ServerID, src meta.ServerInfo, ids []chunk.BlockID) ([]meta.BlockCopy, error) {
	if err := r.Ask(ctx, src.ID, func(context.Context, *chunkclient.Client) error { return nil }); err != nil {
		return nil, err // else target would wait for it
	}
	var results []chunk.PullResult
	err := r.Ask(ctx, target, func(ctx context.Context, c *chunkclient.Client) (err error) {
		results, err = c.Pull(ctx, r.Grant(chunk.RightRead|chunk.RightWrite|chunk.RightDelete), src.Address, ids)
		return err
	})
	done := &state.CopiesDone{}
	for _, result := range results {
		if result.Err != nil {
			err = errs.E("repair", errs.Other, "block "+result.ID.String(), result.Err)
			continue
		}
		done.Copies = append(done.Copies, meta.BlockCopy{ID: result.ID, Server: target})
	}
	if len(done.Copies) > 0 {
		if err := r.Group.Submit(ctx, done); err != nil {
			return nil, err
		}
		r.progressed = true
	}
	return done.Copies, err
}

// sources lists for each block the members that have it.
func (r *Repairer) sources(target chunk.ServerID, due []tree.RepairItem) (map[chunk.BlockID][]chunk.ServerID, error) {
	from := map[chunk.BlockID][]chunk.ServerID{}
	err := r.Read(func(v kv.View) error {
		for _, it := range due {
			rec, ok, err := tree.Block(v, it.Block)
			if err != nil {
				return err
			}
			if !ok || rec.Cold != nil {
				continue // freed or converted meanwhile
			}
			for _, id := range r.Map.Holders(it.PG, it.Epoch) {
				if id != target && !slices.Contains(rec.Missing, id) {
					from[it.Block] = append(from[it.Block], id)
				}
			}
			for _, s := range r.Map.ChunkServers {
				if surplus, err := tree.IsSurplus(v, s.ID, it.Block); err != nil {
					return err
				} else if surplus {
					from[it.Block] = append(from[it.Block], s.ID)
				}
			}
			if len(from[it.Block]) == 0 {
				// No copy is known. If the target's old disk has been put back, pulling from itself
				// verifies the block. If group 0 has forgotten its epoch, any server may have it.
				from[it.Block] = []chunk.ServerID{target}
				for _, s := range r.Map.ChunkServers {
					if s.ID != target && !slices.Contains(rec.Missing, s.ID) {
						from[it.Block] = append(from[it.Block], s.ID)
					}
				}
			}
		}
		return nil
	})
	return from, err
}
