package compactor

import (
	"bytes"
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// maxBatchWindows bounds the windows of a batch, and so its new blocks.
const maxBatchWindows = 256

// piece is an extent that is to be copied.
type piece struct {
	meta.Extent
	plan *tree.Plan
	data []byte // nil until it has been read
}

// batch is the data that one Raft entry relocates.
type batch struct {
	pieces  []piece
	bytes   int
	windows int // that may need a block of their own

	packBefore int64 // see tree.Policy
	mixTiny    bool  // tiny files of all directories share a block
}

// scope is the same for files that share a block. Those of one directory tend to be read
// together, and by the same subtree mounts. But a directory's tiny files seldom fill a block.
func (b *batch) scope(plan *tree.Plan) meta.Ino {
	if plan.Tiny && b.mixTiny {
		return 0
	}
	return cmp.Or(plan.Parent, plan.Ino)
}

func (b *batch) full() bool {
	return b.bytes == chunk.MaxBlock || len(b.pieces) == tree.MaxPlanExtents || b.windows == maxBatchWindows
}

// add takes extents of a plan and returns those that did not fit. Only an empty
// batch takes a part of them, so that windows are not split needlessly.
func (b *batch) add(plan *tree.Plan, extents []meta.Extent) (rest []meta.Extent) {
	n, size := 0, b.bytes
	for ; n < len(extents) && len(b.pieces)+n < tree.MaxPlanExtents && size+int(extents[n].Len) <= chunk.MaxBlock; n++ {
		size += int(extents[n].Len)
	}
	if n < len(extents) && b.bytes > 0 {
		return extents
	}
	for _, e := range extents[:n] {
		b.pieces = append(b.pieces, piece{e, plan, e.Inline})
	}
	b.bytes = size
	if b.scope(plan) != 0 {
		b.windows++
	}
	return extents[n:]
}

// span is a range of a block that one read fetches.
type span struct {
	from, to uint32
	pieces   []*piece
}

// spans joins nearby pieces, since a chunk server reads whole checksum strides anyway.
func (b *batch) spans() []span {
	var stored []*piece
	for i := range b.pieces {
		if b.pieces[i].Kind == meta.ExtentBlock {
			stored = append(stored, &b.pieces[i])
		}
	}
	slices.SortFunc(stored, func(p, q *piece) int {
		return cmp.Or(bytes.Compare(p.Block[:], q.Block[:]), cmp.Compare(p.BlockOff, q.BlockOff))
	})
	var list []span
	for i, p := range stored {
		if i == 0 || stored[i-1].Block != p.Block || p.BlockOff > list[len(list)-1].to+chunk.SumStride {
			list = append(list, span{from: p.BlockOff})
		}
		s := &list[len(list)-1]
		s.to, s.pieces = max(s.to, p.BlockOff+p.Len), append(s.pieces, p)
	}
	return list
}

// packed is the content of a new block.
type packed struct {
	data  []byte
	moves []tree.Move
}

// pack lays out the pieces that were read. They are in the order of their directories'
// listings, so that a page of a listing is one range, also for a subtree mount or a fork.
func (b *batch) pack() []packed {
	slices.SortStableFunc(b.pieces, func(p, q piece) int {
		return cmp.Or(cmp.Compare(p.plan.Parent, q.plan.Parent), cmp.Compare(p.plan.ListOrder, q.plan.ListOrder))
	})
	var blocks []packed
	var parts [][][]byte
	index := map[meta.Ino]int{}
	for _, p := range b.pieces {
		if p.data == nil {
			continue
		}
		scope := b.scope(p.plan)
		i, ok := index[scope]
		if !ok {
			i, index[scope] = len(blocks), len(blocks)
			blocks, parts = append(blocks, packed{}), append(parts, nil)
		}
		parts[i] = append(parts[i], p.data)
		move := tree.Move{Ino: p.plan.Ino, Version: p.plan.Version, Off: p.Off, Len: p.Len}
		if ok {
			last := &blocks[i].moves[len(blocks[i].moves)-1]
			if last.Ino == move.Ino && last.Version == move.Version && last.Off+uint64(last.Len) == move.Off {
				last.Len += move.Len
				continue
			}
			move.BlockOff = last.BlockOff + last.Len
		}
		blocks[i].moves = append(blocks[i].moves, move)
	}
	for i := range blocks {
		blocks[i].data = bytes.Join(parts[i], nil)
	}
	return blocks
}
