package maintenance

import (
	"context"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// misplaced is a block whose servers are not those of the newest placement epoch.
type misplaced struct {
	tree.BlockMove
	length   uint32
	replicas int              // its servers, without the removed ones
	copies   []chunk.ServerID // the replicas that have a copy, or their shard

	// Of a cold block.
	layout *chunk.Layout
	stuck  string // why a shard has nowhere to go
	idle   bool   // nothing can be done for it
}

// wanted is the number of copies or shards that the block should have.
func (b *misplaced) wanted(view *meta.MapReply) int {
	if b.Cold {
		return len(b.layout.Servers)
	}
	return view.Copies
}

// count adds the block to a report (sign 1), or takes it off (sign -1).
func (b *misplaced) count(report *meta.RebalanceReport, view *meta.MapReply, sign int64) {
	add := func(total, n uint64) uint64 { return uint64(max(int64(total)+sign*int64(n), 0)) }
	report.Blocks, report.Bytes = add(report.Blocks, 1), add(report.Bytes, uint64(b.length))
	if b.replicas < b.wanted(view) {
		report.Underreplicated = add(report.Underreplicated, 1)
	}
	for _, id := range b.copies {
		if view.StateOf(meta.ChunkRef(id)) != meta.ServerActive {
			report.Leaving[id] = add(report.Leaving[id], 1)
		}
	}
}

// without returns the servers of list that are not in others.
func without(list, others []chunk.ServerID) []chunk.ServerID {
	return slices.DeleteFunc(slices.Clone(list), func(id chunk.ServerID) bool { return slices.Contains(others, id) })
}

// scanMisplaced calls fn with the misplaced blocks of each page of the block table
// that has some. No view is open during the call.
func (m *Worker) scanMisplaced(ctx context.Context, fn func([]misplaced) error) error {
	type origin struct {
		pg    uint32
		epoch uint64
	}
	type change struct{ replicas, added, dropped []chunk.ServerID }
	changes, newest := map[origin]change{}, m.Map.Epoch()
	changeOf := func(o origin) change {
		c, ok := changes[o]
		if !ok {
			from, to := m.Map.Members(o.pg, o.epoch), m.Map.Members(o.pg, newest)
			c = change{m.Map.Holders(o.pg, o.epoch), without(to, from), without(from, to)}
			changes[o] = c
		}
		return c
	}
	cold, err := m.newColdPlanner()
	if err != nil {
		return err
	}
	return m.walkBlocks(ctx, chunk.BlockID{}, scanPage, func(blocks []tree.LiveBlock) error {
		var page []misplaced
		var unplaced []tree.LiveBlock
		forgotten, err := m.hasForgottenEpochs(ctx, blocks)
		if err != nil {
			return err
		}
		for _, b := range blocks {
			obsolete := b.Rec.Epoch <= m.Map.Obsolete() || b.Rec.Epoch > newest // it moves, even if its servers stay the same
			switch rec := &b.Rec; {
			case rec.Epoch == 0 || rec.Epoch > newest && !forgotten:
			case rec.Cold != nil:
				if move, needed := cold.plan(b.ID, rec, changeOf(origin{rec.PG, rec.Epoch}).added); needed || obsolete {
					if !needed {
						move.idle, move.length = false, 0
					}
					page = append(page, move)
				}
			case m.Map.Pruned(rec.Epoch) || rec.Epoch > newest:
				unplaced = append(unplaced, b)
			case rec.Epoch < newest:
				if c := changeOf(origin{rec.PG, rec.Epoch}); len(c.added) > 0 || obsolete {
					if len(c.added) == 0 {
						rec.Len = 0 // nothing is copied
					}
					move := tree.BlockMove{ID: b.ID, From: rec.Epoch, Added: c.added, Dropped: c.dropped}
					page = append(page, misplaced{BlockMove: move, length: rec.Len, replicas: len(c.replicas), copies: without(c.replicas, rec.Missing)})
				}
			}
		}
		if page = append(page, m.locate(ctx, unplaced)...); len(page) == 0 {
			return nil
		}
		return fn(page)
	})
}

// hasForgottenEpochs reports whether blocks have epochs that group 0 does not know, as after its recovery.
func (m *Worker) hasForgottenEpochs(ctx context.Context, blocks []tree.LiveBlock) (bool, error) {
	if !slices.ContainsFunc(blocks, func(b tree.LiveBlock) bool { return b.Rec.Epoch > m.Map.Epoch() }) {
		return false, nil
	}
	fresh, err := m.Cluster.Map(ctx, true)
	return err == nil && fresh.Epoch() == m.Map.Epoch(), err
}

// locate plans the moves of blocks that were published under a pruned epoch, by asking all servers
// for them. One that does not answer may have a copy.
func (m *Worker) locate(ctx context.Context, blocks []tree.LiveBlock) (moves []misplaced) {
	for _, b := range blocks {
		var copies []chunk.ServerID
		for _, s := range m.Map.ChunkServers {
			if missing, err := m.findMissing(ctx, s.ID, []chunk.BlockID{b.ID}); err != nil || len(missing) == 0 {
				copies = append(copies, s.ID)
			}
		}
		members := m.Map.Members(b.Rec.PG, m.Map.Epoch())
		move := tree.BlockMove{ID: b.ID, From: b.Rec.Epoch, Added: members, Dropped: without(slices.Concat(copies, b.Rec.Missing), members)}
		moves = append(moves, misplaced{BlockMove: move, length: b.Rec.Len, replicas: len(copies), copies: copies})
	}
	return moves
}
