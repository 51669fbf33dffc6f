package server

import (
	"context"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// scanPage is the number of block records that are read in one view.
const scanPage = 4096

// misplaced is a block whose servers are not those of the newest placement epoch.
type misplaced struct {
	tree.BlockMove
	length  uint32
	holders int              // its servers, without the removed ones
	copies  []chunk.ServerID // the holders that have a copy, or their shard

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
	if b.holders < b.wanted(view) {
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
func (m *maintainer) scanMisplaced(ctx context.Context, fn func([]misplaced) error) error {
	type origin struct {
		pg    uint32
		epoch uint64
	}
	type change struct{ holders, added, dropped []chunk.ServerID }
	changes, newest := map[origin]change{}, m.view.Epoch()
	changeOf := func(o origin) change {
		c, ok := changes[o]
		if !ok {
			from, to := m.view.Members(o.pg, o.epoch), m.view.Members(o.pg, newest)
			c = change{m.view.Holders(o.pg, o.epoch), without(to, from), without(from, to)}
			changes[o] = c
		}
		return c
	}
	cold, err := m.newColdPlanner()
	if err != nil {
		return err
	}
	var after chunk.BlockID
	for read := scanPage; read == scanPage && ctx.Err() == nil; {
		var page []misplaced
		read = 0
		err := m.withView(func(v kv.View) error {
			return tree.ScanBlocks(v, after, func(id chunk.BlockID, rec tree.BlockRec) bool {
				after = id
				switch {
				case rec.State != tree.BlockLive || rec.Epoch == 0 || rec.Epoch > newest:
				case rec.Cold != nil:
					if b, needed := cold.plan(id, &rec, changeOf(origin{rec.PG, rec.Epoch}).added); needed {
						page = append(page, b)
					}
				case rec.Epoch < newest:
					if c := changeOf(origin{rec.PG, rec.Epoch}); len(c.added) > 0 {
						move := tree.BlockMove{ID: id, From: rec.Epoch, Added: c.added, Dropped: c.dropped}
						page = append(page, misplaced{BlockMove: move, length: rec.Len, holders: len(c.holders), copies: without(c.holders, rec.Missing)})
					}
				}
				read++
				return read < scanPage
			})
		})
		if err == nil && len(page) > 0 {
			err = fn(page)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// noteEpochs records the oldest placement epoch of newly published blocks. A mount
// with an outdated map makes the rebalancer count again.
func (h *host) noteEpochs(blocks []meta.NewBlock) {
	for i := range blocks {
		if epoch := blocks[i].Epoch; epoch < h.oldestEpochWritten.Load() {
			h.oldestEpochWritten.Store(epoch)
		}
	}
}
