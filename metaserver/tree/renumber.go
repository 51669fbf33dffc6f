package tree

import (
	"encoding/binary"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// This file has what it takes to move a family to another group, which numbers its own layers.

// LayerOffset returns where a key of this package or of package layers names its layer, or 0.
func LayerOffset(k []byte) int {
	switch {
	case len(k) < 1+8:
		return 0
	case k[0] == prefixPin:
		return 1 + 8
	case isLayered(k) || k[0] == prefixUnresolved || k[0] == prefixReserved:
		return 1
	}
	return 0
}

func isLayered(k []byte) bool {
	return strings.IndexByte(layers.Versioned, k[0]) >= 0 || layers.Owns(k)
}

// Renumber translates a pair that has a LayerOffset. val is nil for a deleted key. Content stamps
// stay as they are, so the new numbers must be above all that the family has ever had.
func Renumber(k, val []byte, to func(meta.LayerID) meta.LayerID) (newKey, newVal []byte, err error) {
	if isLayered(k) {
		record := func(name, val []byte) ([]byte, []byte, error) { return renumberMark(name, val, to) }
		return layers.Renumbering{Layer: to, Record: record}.Pair(k, val)
	}
	return renumberAt(k, LayerOffset(k), to), val, nil
}

func renumberAt(k []byte, at int, to func(meta.LayerID) meta.LayerID) []byte {
	k = slices.Clone(k)
	binary.BigEndian.PutUint64(k[at:], uint64(to(meta.LayerID(binary.BigEndian.Uint64(k[at:])))))
	return k
}

// renumberMark changes a record.MergeMark, which is the only versioned record that refers to a layer.
func renumberMark(name, val []byte, to func(meta.LayerID) meta.LayerID) (newName, newVal []byte, err error) {
	if len(name) != 2+8 || name[0] != prefixCounter || name[1] != 'm' {
		return name, val, nil
	}
	if len(val) > 0 {
		var mark record.MergeMark
		err = decode(name, val, &mark)
		mark.Layer = to(mark.Layer)
		for i := range mark.LeftOut {
			n := &mark.LeftOut[i]
			n.Dir.Layer, n.Was.Layer = to(n.Dir.Layer), to(n.Was.Layer)
		}
		val = encode(&mark)
	}
	return renumberAt(name, 2, to), val, err
}

// BlockOfKey returns the block that a key of the block table or of the surplus list is about.
func BlockOfKey(k []byte) (id chunk.BlockID, inTable, isSurplus bool) {
	return blockOf(k), k[0] == prefixBlock, k[0] == prefixSurplus
}

// ReplaceBlock stores the record of a block that another group has written, or with nil removes
// it and leaves its copies alone. A block that is freed stays so, and is deleted as usual.
func ReplaceBlock(tx kv.Tx, st Stamp, id chunk.BlockID, rec *BlockRec) error {
	old, _, err := block(tx, id)
	if err != nil || old.State == BlockFreed {
		return err
	}
	var more, less totals
	for _, server := range old.Missing {
		tx.Delete(repairKey(server, id))
	}
	less.add(len(old.Missing), old.Len)
	switch {
	case rec == nil:
		tx.Delete(blockKey(id))
	case rec.State == BlockFreed:
		tx.Set(freedKey(st.Index, id), encode(&freed{st.Now, rec.PG, rec.Epoch, rec.Len}))
	default:
		for _, server := range rec.Missing {
			tx.Set(repairKey(server, id), encode(&repair{rec.PG, rec.Epoch, rec.Len}))
		}
		more.add(len(rec.Missing), rec.Len)
	}
	if rec != nil {
		tx.Set(blockKey(id), encode(rec))
	}
	k, val, err := changeTotals(tx, more, less)
	if k != nil {
		tx.Set(k, val)
	}
	return err
}
