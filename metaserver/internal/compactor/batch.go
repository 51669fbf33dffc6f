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
	windows int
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
	b.bytes, b.windows = size, b.windows+1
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

// pack lays out the pieces that were read. Only files of one directory share a
// block: they tend to be read together, and by the same subtree mounts.
func (b *batch) pack() []packed {
	var blocks []packed
	var parts [][][]byte
	index := map[meta.Ino]int{}
	for _, p := range b.pieces {
		if p.data == nil {
			continue
		}
		scope := cmp.Or(p.plan.Parent, p.plan.Ino)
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
