package tree

import (
	"encoding/binary"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// BlockMove says how the servers of a block change from one placement epoch to
// another.
type BlockMove struct {
	ID      chunk.BlockID
	From    uint64           // epoch
	Added   []chunk.ServerID // have a durable copy now
	Dropped []chunk.ServerID // no longer need theirs

	// For a cold block, whose layout has this Tag, each added server takes over the
	// shard of the dropped one at the same index. With Thaw they have plain copies
	// instead, and the layout is discarded.
	Cold, Thaw bool
	Tag        uint32
	Shards     []uint8 // the index of each added server's shard
}

// Wire codes the fields in order.
func (x *BlockMove) Wire(c *wire.Coder) {
	x.ID.Wire(c)
	c.U64(&x.From)
	wire.List(c, &x.Added, wire.Uint[chunk.ServerID])
	wire.List(c, &x.Dropped, wire.Uint[chunk.ServerID])
	c.Bool(&x.Cold)
	c.Bool(&x.Thaw)
	c.U32(&x.Tag)
	wire.List(c, &x.Shards, wire.Uint[uint8])
	if c.Decoding() && c.Err() == nil && x.Cold && !x.Thaw && (len(x.Shards) != len(x.Added) || len(x.Dropped) != len(x.Added)) {
		c.Fail("%d shards move from %d servers to %d", len(x.Shards), len(x.Dropped), len(x.Added))
	}
}

// piece returns the id under which the i-th added or dropped server stores the block.
func (x *BlockMove) piece(i int) chunk.BlockID {
	if !x.Cold || x.Thaw {
		return x.ID
	}
	return (&chunk.Layout{Tag: x.Tag}).PieceID(x.ID, int(x.Shards[i]))
}

// surplus is the record of a copy that waits for deletion after a move. Since is 0 if
// the copy was missing: whatever the server has there is unchecked.
type surplus struct{ Since int64 }

// Wire codes the time.
func (x *surplus) Wire(c *wire.Coder) { c.I64(&x.Since) }

func surplusPrefix(server chunk.ServerID) []byte {
	return binary.BigEndian.AppendUint32([]byte{prefixSurplus}, uint32(server))
}

func surplusKey(server chunk.ServerID, id chunk.BlockID) []byte {
	return append(surplusPrefix(server), id[:]...)
}

// MoveBlock assigns a block to an epoch and puts its dropped copies on the surplus
// list. If the block has been freed or converted meanwhile,
// the added copies go there instead.
func MoveBlock(tx kv.Tx, st Stamp, epoch uint64, m BlockMove) error {
	listSurplus := func(servers []chunk.ServerID) {
		for i, server := range servers {
			tx.Set(surplusKey(server, m.piece(i)), encode(&surplus{st.Now}))
		}
	}
	rec, ok, err := block(tx, m.ID)
	switch {
	case err != nil:
		return err
	case !ok || rec.State != BlockLive || m.Cold != (rec.Cold != nil) || m.Cold && m.Tag != rec.Cold.Tag:
		listSurplus(m.Added)
		return nil
	case rec.Epoch != m.From:
		return nil // moved already
	}
	for i, server := range m.Added {
		tx.Delete(surplusKey(server, m.piece(i)))
	}
	if m.Thaw {
		return replaceLayout(tx, st, m.ID, rec, epoch, nil)
	}
	for i, shard := range m.Shards {
		if rec.Cold == nil || rec.Cold.ShardOn(m.Dropped[i]) != int(shard) || rec.Cold.ShardOn(m.Added[i]) >= 0 {
			return nil // moved already, within the epoch
		}
		rec.Cold.Servers[shard] = m.Added[i]
	}
	listSurplus(m.Dropped)
	var resolved totals
	rec.Epoch = epoch
	rec.Missing = slices.DeleteFunc(rec.Missing, func(server chunk.ServerID) bool {
		if !slices.Contains(m.Dropped, server) && !slices.Contains(m.Added, server) {
			tx.Set(repairKey(server, m.ID), encode(&repair{rec.PG, epoch, rec.Len}))
			return false
		}
		if i := slices.Index(m.Dropped, server); i >= 0 && st.Version >= meta.GateCheckedBlocks {
			tx.Set(surplusKey(server, m.piece(i)), encode(&surplus{}))
		}
		tx.Delete(repairKey(server, m.ID))
		resolved.add(1, rec.Len)
		return true
	})
	tx.Set(blockKey(m.ID), encode(&rec))
	k, val, err := changeTotals(tx, totals{}, resolved)
	if k != nil {
		tx.Set(k, val)
	}
	return err
}

// SurplusCopy is a copy on a server that its block has been moved away from.
type SurplusCopy struct {
	Block chunk.BlockID
	Since int64 // Unix nanoseconds
}

// SurplusList returns up to limit surplus copies on a server, of blocks with ids
// above after, ascending.
func SurplusList(v kv.View, server chunk.ServerID, after chunk.BlockID, limit int) (list []SurplusCopy, err error) {
	err = scanRecords(v, append(surplusKey(server, after), 0), kv.PrefixEnd(surplusPrefix(server)), func(k []byte, s *surplus) bool {
		list = append(list, SurplusCopy{blockOf(k), s.Since})
		return len(list) < limit
	})
	return list, err
}

// IsSurplus reports whether a copy is on the surplus list.
func IsSurplus(v kv.View, server chunk.ServerID, id chunk.BlockID) (bool, error) {
	_, ok, err := v.Get(surplusKey(server, id))
	return ok, err
}

// WasListed reports whether a copy is on the surplus list, and was not missing before the move.
func WasListed(v kv.View, x meta.BlockCopy) (bool, error) {
	var s surplus
	_, err := get(v, surplusKey(x.Server, x.ID), &s)
	return s.Since != 0, err
}

// ForgetSurplus takes copies off the surplus list.
func ForgetSurplus(tx kv.Tx, copies []meta.BlockCopy) {
	for _, c := range copies {
		tx.Delete(surplusKey(c.Server, c.ID))
	}
}
