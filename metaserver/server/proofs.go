package server

import (
	"bytes"
	"cmp"
	"slices"
	"sort"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// proveBlocks adds proofs to the extent maps in a result, for the blocks that the session's grant does
// not reach by itself (see chunk.Grant). A session that is bound to a subtree needs a proof for every
// extent. Any other session needs proofs only for blocks that another drive of the family wrote, such
// as the parent of a fork.
func (g *guard) proveBlocks(v kv.View, ef core.Read, res meta.Result) error {
	if tree, ok := res.(*meta.TreeResult); ok {
		// Page by page, so that a file's slices do not depend on what else a mount fetches with it.
		for i := range tree.Pages {
			if err := g.proveBlocks(v, ef, &tree.Pages[i].ListResult); err != nil {
				return err
			}
		}
		return nil
	}
	maps := mapsOf(res)
	writers, err := state.ForeignBlocks(v, ef.Drive, maps)
	if err != nil || len(maps) == 0 || ef.Subtree == 0 && len(writers) == 0 {
		return err
	}
	confined, err := state.BlocksConfined(v)
	if err != nil {
		return err
	}
	grant := chunk.Grant{Owner: chunk.Owner{Group: g.id, Drive: uint64(ef.Drive)}, Root: uint64(ef.Subtree)}
	if confined || len(writers) > 0 {
		all := slicesOf(maps)
		for _, m := range maps {
			g.sliceMap(&grant, m, all, writers)
		}
		return nil
	}
	for _, m := range maps {
		for i := range m.Blocks {
			m.Blocks[i].Proof = grant.Prove(g.key, m.Blocks[i].ID)
		}
	}
	return nil
}

func mapsOf(res meta.Result) (maps []*meta.MapResult) {
	switch res := res.(type) {
	case *meta.MapResult:
		maps = append(maps, res)
	case *meta.ListResult:
		for i := range res.Maps {
			maps = append(maps, &res.Maps[i])
		}
	}
	return maps
}

func compareSlices(a, b chunk.Slice) int {
	return cmp.Or(bytes.Compare(a.Block[:], b.Block[:]), cmp.Compare(a.Off, b.Off))
}

// slicesOf returns the ranges that the maps refer to, sorted. It joins those that
// touch, so that small files which were written together are still fetched together.
func slicesOf(maps []*meta.MapResult) []chunk.Slice {
	var ranges []chunk.Slice
	for _, m := range maps {
		for _, e := range m.Extents {
			if e.Kind == meta.ExtentBlock {
				ranges = append(ranges, chunk.Slice{Block: e.Block, Off: e.BlockOff, Len: e.Len})
			}
		}
	}
	slices.SortFunc(ranges, compareSlices)
	var joined []chunk.Slice
	for _, r := range ranges {
		if len(joined) > 0 {
			last := &joined[len(joined)-1]
			if last.Block == r.Block && r.Off <= last.Off+last.Len {
				last.Len = max(last.Len, r.Off+r.Len-last.Off)
				continue
			}
		}
		joined = append(joined, r)
	}
	return joined
}

// sliceMap replaces the blocks of m by the slices in all that hold its extents. For example, a small
// file has the bytes 100 to 300 of block B, which it shares with files outside the subtree. The session
// gets a block of 200 bytes under an alias, with a proof for that range of B, and an extent at offset 0.
//
// A slice that is a whole block keeps the block's id, and so shares caches with mounts of the whole drive.
func (g *guard) sliceMap(subtree *chunk.Grant, m *meta.MapResult, all []chunk.Slice, writers map[chunk.BlockID]meta.DriveID) {
	blocks := make(map[chunk.BlockID]meta.BlockRef, len(m.Blocks))
	for _, b := range m.Blocks {
		blocks[b.ID] = b
	}
	m.Blocks = nil
	ids := map[chunk.Slice]chunk.BlockID{}
	for i := range m.Extents {
		e := &m.Extents[i]
		if e.Kind != meta.ExtentBlock {
			continue
		}
		start := chunk.Slice{Block: e.Block, Off: e.BlockOff}
		s := all[sort.Search(len(all), func(j int) bool { return compareSlices(all[j], start) > 0 })-1]
		s.Writer = uint64(writers[s.Block])
		needsProof := subtree.Root != 0 || s.Writer != 0
		if !needsProof {
			s.Off, s.Len = 0, blocks[s.Block].Len
		}
		if _, listed := ids[s]; !listed {
			ref := blocks[s.Block]
			if s.Len != ref.Len {
				ref.ID, ref.Len = s.Alias(g.key), s.Len
			}
			if needsProof {
				ref.Proof = subtree.ProveSlice(g.key, s)
			}
			ids[s], m.Blocks = ref.ID, append(m.Blocks, ref)
		}
		e.Block, e.BlockOff = ids[s], e.BlockOff-s.Off
	}
}
