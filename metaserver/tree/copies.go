package tree

import (
	"encoding/binary"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// MarkMissing puts copies on the repair list. It ignores those that are listed
// already and those of blocks that are not live.
func MarkMissing(tx kv.Tx, copies []meta.BlockCopy) error {
	var added totals
	for _, x := range copies {
		rec, ok, err := block(tx, x.ID)
		if err != nil {
			return err
		}
		i, listed := slices.BinarySearch(rec.Missing, x.Server)
		if !ok || listed || rec.State != BlockLive || rec.Cold != nil && rec.Cold.ShardOn(x.Server) < 0 {
			continue
		}
		rec.Missing = slices.Insert(rec.Missing, i, x.Server)
		tx.Set(blockKey(x.ID), encode(&rec))
		tx.Set(repairKey(x.Server, x.ID), encode(&repair{rec.PG, rec.Epoch, rec.Len}))
		added.add(1, rec.Len)
	}
	k, val, err := changeTotals(tx, added, totals{})
	if k != nil {
		tx.Set(k, val)
	}
	return err
}

// ScanBlocks calls fn for the blocks with ids above after, in ascending order,
// until it returns false.
func ScanBlocks(v kv.View, after chunk.BlockID, fn func(chunk.BlockID, BlockRec) bool) error {
	return scanRecords(v, append(blockKey(after), 0), []byte{prefixBlock + 1}, func(k []byte, rec *BlockRec) bool {
		return fn(blockOf(k), *rec)
	})
}

// RepairTargets lists the servers that have copies on the repair list.
func RepairTargets(v kv.View) (servers []chunk.ServerID, err error) {
	const serverEnd = 1 + 4 // of the server id in a key
	for from := []byte{prefixRepair}; from != nil && from[0] == prefixRepair && err == nil; {
		var next []byte
		err = v.Scan(from, []byte{prefixRepair + 1}, func(k, _ []byte) bool {
			servers = append(servers, chunk.ServerID(binary.BigEndian.Uint32(k[1:serverEnd])))
			next = kv.PrefixEnd(k[:serverEnd])
			return false
		})
		from = next
	}
	return servers, err
}
