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
}

// Wire codes the fields in order.
func (x *BlockMove) Wire(c *wire.Coder) {
	x.ID.Wire(c)
	c.U64(&x.From)
	wire.List(c, &x.Added, wire.Uint[chunk.ServerID])
	wire.List(c, &x.Dropped, wire.Uint[chunk.ServerID])
}

// surplus is the record of a copy that waits for deletion after a move.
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
// list. If the block has been freed meanwhile, the added copies go there instead.
func MoveBlock(tx kv.Tx, st Stamp, epoch uint64, m BlockMove) error {
	listSurplus := func(servers []chunk.ServerID) {
		for _, server := range servers {
			tx.Set(surplusKey(server, m.ID), encode(&surplus{st.Now}))
		}
	}
	rec, ok, err := block(tx, m.ID)
	switch {
	case err != nil:
		return err
	case !ok || rec.State != BlockLive:
		listSurplus(m.Added)
		return nil
	case rec.Epoch != m.From:
		return nil // moved already
	}
	var resolved totals
	rec.Epoch = epoch
	rec.Missing = slices.DeleteFunc(rec.Missing, func(server chunk.ServerID) bool {
		if !slices.Contains(m.Dropped, server) && !slices.Contains(m.Added, server) {
			tx.Set(repairKey(server, m.ID), encode(&repair{rec.PG, epoch, rec.Len}))
			return false
		}
		tx.Delete(repairKey(server, m.ID))
		resolved.add(1, rec.Len)
		return true
	})
	tx.Set(blockKey(m.ID), encode(&rec))
	listSurplus(m.Dropped)
	for _, server := range m.Added {
		tx.Delete(surplusKey(server, m.ID))
	}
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
	var failed error
	err = v.Scan(append(surplusKey(server, after), 0), keysEnd(surplusPrefix(server)), func(k, val []byte) bool {
		var s surplus
		failed = decode(k, val, &s)
		list = append(list, SurplusCopy{blockOf(k), s.Since})
		return failed == nil && len(list) < limit
	})
	return list, firstError(err, failed)
}

// IsSurplus reports whether a copy is on the surplus list.
func IsSurplus(v kv.View, server chunk.ServerID, id chunk.BlockID) (bool, error) {
	_, ok, err := v.Get(surplusKey(server, id))
	return ok, err
}

// ForgetSurplus takes copies off the surplus list.
func ForgetSurplus(tx kv.Tx, copies []meta.BlockCopy) {
	for _, c := range copies {
		tx.Delete(surplusKey(c.Server, c.ID))
	}
}
