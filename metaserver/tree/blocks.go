package tree

import (
	"bytes"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// The block table says which blocks a Raft group owns. A mount first stores a block on the chunk
// servers, and then publishes it with a Write. Until that Write is applied, the block has no record
// here and belongs to the mount's session. If the session ends first, the sweep deletes the block.
// After the Write, only the record decides how long the block lives.
//
// A record counts the bytes that extents refer to, not the extents, so that compaction can tell how
// much of a block is still in use. For example:
//
//  1. A Write publishes a block of 4 MiB that two of three servers have stored. Live is 4 MiB, and
//     the third server's copy goes on the repair list.
//  2. An overwrite replaces 1 MiB of the file. Live falls to 3 MiB.
//  3. The file is deleted, and Live falls to 0. The block becomes BlockFreed, leaves the repair
//     list, and joins the queue of freed blocks.
//  4. The leader has the chunk servers delete the copies, and ForgetFreed removes the record.
//
// A freed block never becomes live again. So it is safe for any leader, even a deposed leader, to
// delete the copies of a block that it has seen freed.

// BlockState is the stage of a block's lifecycle.
type BlockState uint8

// States of a block.
const (
	BlockLive  BlockState = 1 // extents refer to the block
	BlockFreed BlockState = 2 // no extent does, and the block waits in the queue of freed blocks
)

// BlockRec is the record of a published block.
type BlockRec struct {
	PG      uint32       // placement group
	Epoch   uint64       // placement epoch when the block was written or last moved
	Len     uint32       // bytes
	Live    uint64       // bytes that extents refer to
	Layer   meta.LayerID // of the drive that published the block; forks of that drive may refer to it too
	State   BlockState
	Missing []chunk.ServerID // servers that lack their copy or their shard; ascending

	Born int64         // when it was published, in Unix seconds; 0 before meta.ClusterV2
	Cold *chunk.Layout // where the shards or the S3 object are; nil while the block has plain copies

	Writer meta.SessionID // the Space.Writer that published the block, or 0; a subtree session may refer only to its own blocks
}

// Wire codes the fields in order.
func (x *BlockRec) Wire(c *wire.Coder) {
	c.U32(&x.PG)
	c.U64(&x.Epoch)
	c.U32(&x.Len)
	c.U64(&x.Live)
	wire.Uint(c, &x.Layer)
	wire.Uint(c, &x.State)
	wire.List(c, &x.Missing, wire.Uint[chunk.ServerID])
	if c.Version() >= tieredVersion {
		c.I64(&x.Born)
		cold := x.Cold != nil
		c.Bool(&cold)
		if cold {
			if c.Decoding() {
				x.Cold = new(chunk.Layout)
			}
			x.Cold.Wire(c)
		}
	}
	if c.Version() >= writerVersion {
		wire.Uint(c, &x.Writer)
	}
	if c.Decoding() && c.Err() == nil && (x.State != BlockLive && x.State != BlockFreed || x.Len == 0 || x.Len > chunk.MaxBlock) {
		c.Fail("block of %d bytes in state %d", x.Len, x.State)
	}
}

// repair is the record of a missing copy.
type repair struct {
	PG    uint32
	Epoch uint64
	Len   uint32
}

// Wire codes the fields in order.
func (x *repair) Wire(c *wire.Coder) {
	c.U32(&x.PG)
	c.U64(&x.Epoch)
	c.U32(&x.Len)
}

// freed is the record of a block that waits for deletion.
type freed struct {
	At    int64
	PG    uint32
	Epoch uint64
	Len   uint32
}

// Wire codes the fields in order.
func (x *freed) Wire(c *wire.Coder) {
	c.I64(&x.At)
	c.U32(&x.PG)
	c.U64(&x.Epoch)
	c.U32(&x.Len)
}

// totals is the record of the sums over the repair list.
type totals struct{ Copies, Bytes uint64 }

// Wire codes the fields in order.
func (x *totals) Wire(c *wire.Coder) {
	c.U64(&x.Copies)
	c.U64(&x.Bytes)
}

// block reads the record of a block.
func block(v kv.View, id chunk.BlockID) (rec BlockRec, ok bool, err error) {
	ok, err = get(v, blockKey(id), &rec)
	return rec, ok, err
}

// Block reads the record of a published block.
func Block(v kv.View, id chunk.BlockID) (rec BlockRec, ok bool, err error) { return block(v, id) }

// BlockExists reports whether a record of the block exists: it was published,
// and its deletion has not been confirmed (ForgetFreed).
func BlockExists(v kv.View, id chunk.BlockID) (bool, error) {
	_, ok, err := v.Get(blockKey(id))
	return ok, err
}

// publish checks the blocks that a Write brings, and returns records for those that the table lacks.
// It stores nothing: bookBlocks does that, once it knows how many bytes of each block are in use.
func (u *unit) publish(list []meta.NewBlock) ([]newBlock, error) {
	var fresh []newBlock
	for i := range list {
		b := &list[i]
		if b.Len == 0 || b.Len > chunk.MaxBlock || len(b.Acked) == 0 {
			return nil, fail("tree.publish", errs.Invalid, "block %v of %d bytes with %d copies", b.ID, b.Len, len(b.Acked))
		}
		for j := range list[:i] {
			if list[j].ID == b.ID {
				return nil, fail("tree.publish", errs.Invalid, "block %v comes twice", b.ID)
			}
		}
		rec, ok, err := block(u.tx, b.ID)
		if err != nil {
			return nil, err
		}
		if ok {
			// Small files share blocks, so several Writes can bring the same block. The rebalancer may
			// have moved it to a later epoch in between, which the writer does not know.
			moved := u.Version >= meta.GateRebalancing && rec.Epoch > b.Epoch
			if rec.State != BlockLive || rec.PG != b.PG || rec.Epoch != b.Epoch && !moved || rec.Len != b.Len || rec.Layer != u.Layer {
				return nil, fail("tree.publish", errs.Exist, "block %v was published with other facts", b.ID)
			}
			continue
		}
		missing := slices.Compact(slices.Sorted(slices.Values(b.Missing)))
		rec = BlockRec{PG: b.PG, Epoch: b.Epoch, Len: b.Len, Layer: u.Layer, State: BlockLive, Missing: missing, Writer: u.Writer}
		if u.Version >= meta.GateTiers {
			rec.Born = u.st.Now / 1e9
		}
		fresh = append(fresh, newBlock{b.ID, rec})
	}
	return fresh, nil
}

// newBlock is a block about to be published.
type newBlock struct {
	id  chunk.BlockID
	rec BlockRec
}

// delta is a change of a block's live bytes.
type delta struct {
	id   chunk.BlockID
	live int64
}

// net sums the deltas of each block, and leaves out the sums that are zero. The result is sorted by id.
func net(list []delta) []delta {
	slices.SortFunc(list, func(a, b delta) int { return bytes.Compare(a.id[:], b.id[:]) })
	out := list[:0]
	for i := 0; i < len(list); {
		d := list[i]
		for i++; i < len(list) && list[i].id == d.id; i++ {
			d.live += list[i].live
		}
		if d.live != 0 {
			out = append(out, d)
		}
	}
	return out
}

// bookBlocks applies an operation's deltas to the block table, and frees the blocks that no extent refers
// to any more. fresh has the blocks that the operation publishes. The caller has checked that every other
// block has a record, so a missing record is reported as corruption.
func (u *unit) bookBlocks(fresh []newBlock, deltas []delta) error {
	var more totals // what the repair list gains
	var less totals // what it loses
	for _, d := range net(deltas) {
		var rec BlockRec
		ok := false
		for i := range fresh {
			if ok = fresh[i].id == d.id; ok {
				rec = fresh[i].rec
				for _, server := range rec.Missing {
					u.set(repairKey(server, d.id), encode(&repair{rec.PG, rec.Epoch, rec.Len}))
				}
				more.add(len(rec.Missing), rec.Len)
				break
			}
		}
		if !ok {
			var err error
			if rec, ok, err = block(u.tx, d.id); err != nil {
				return err
			}
		}
		if !ok || int64(rec.Live)+d.live < 0 {
			return fail("tree.blocks", errs.Corrupt, "block %v has %d live bytes, %d are to be added", d.id, rec.Live, d.live)
		}
		rec.Live = uint64(int64(rec.Live) + d.live)
		if rec.Live == 0 {
			for _, server := range rec.Missing {
				u.del(repairKey(server, d.id))
			}
			less.add(len(rec.Missing), rec.Len)
			rec.State = BlockFreed
			if u.Version < meta.GateCheckedBlocks { // from version 4, Missing goes on saying which copies must not be served
				rec.Missing = nil
			}
			u.set(freedKey(u.st.Index, d.id), encode(&freed{u.st.Now, rec.PG, rec.Epoch, rec.Len}))
		}
		u.set(blockKey(d.id), encode(&rec))
	}
	k, val, err := changeTotals(u.tx, more, less)
	if k != nil {
		u.set(k, val)
	}
	return err
}

func (t *totals) add(copies int, length uint32) {
	t.Copies += uint64(copies)
	t.Bytes += uint64(copies) * uint64(length)
}

// changeTotals returns the key and value of the totals after adding more and subtracting less. The key
// is nil if the totals do not change.
func changeTotals(v kv.View, more, less totals) (k, val []byte, err error) {
	if more == less {
		return nil, nil, nil
	}
	var t totals
	if _, err := get(v, totalsKey(), &t); err != nil {
		return nil, nil, err
	}
	t.Copies += more.Copies - less.Copies
	t.Bytes += more.Bytes - less.Bytes
	return totalsKey(), encode(&t), nil
}

// LateAck takes copies off the repair list. A Write is sent as soon as a quorum has stored its block, so
// the slowest server's copy often counts as missing until the mount reports it here. Copies that are
// not on the list are ignored.
func LateAck(tx kv.Tx, copies []meta.BlockCopy) error {
	for _, x := range copies {
		rec, ok, err := block(tx, x.ID)
		if err != nil {
			return err
		}
		i := slices.Index(rec.Missing, x.Server)
		if !ok || i < 0 || rec.State != BlockLive {
			continue
		}
		rec.Missing = slices.Delete(rec.Missing, i, i+1)
		var less totals
		less.add(1, rec.Len)
		k, val, err := changeTotals(tx, totals{}, less)
		if err != nil {
			return err
		}
		tx.Set(blockKey(x.ID), encode(&rec))
		tx.Delete(repairKey(x.Server, x.ID))
		tx.Set(k, val)
	}
	return nil
}

// RepairItem is a copy that a server lacks.
type RepairItem struct {
	Block chunk.BlockID
	PG    uint32
	Epoch uint64 // of the placement group when written
	Len   uint32 // bytes
}

// RepairList lists up to limit copies that server lacks, of blocks with ids
// above after, ascending.
func RepairList(v kv.View, server chunk.ServerID, after chunk.BlockID, limit int) ([]RepairItem, error) {
	var list []RepairItem
	hi := repairKey(server, chunk.BlockID{})[:5] // the server alone
	lo := append(repairKey(server, after), 0)
	err := scanRecords(v, lo, kv.PrefixEnd(hi), func(k []byte, r *repair) bool {
		if len(list) >= limit {
			return false
		}
		list = append(list, RepairItem{blockOf(k), r.PG, r.Epoch, r.Len})
		return true
	})
	return list, err
}

// blockOf reads the id at the end of a key.
func blockOf(k []byte) (id chunk.BlockID) {
	copy(id[:], k[max(0, len(k)-len(id)):])
	return id
}

// RepairTotals gives the number of missing copies in the group and their
// bytes. They are kept as counters.
func RepairTotals(v kv.View) (blocks, bytes uint64, err error) {
	var t totals
	_, err = get(v, totalsKey(), &t)
	return t.Copies, t.Bytes, err
}

// FreedKey names a block that waits for deletion.
type FreedKey struct {
	Index uint64 // of the entry that freed it
	Block chunk.BlockID
}

// FreedBlock is a block that waits for deletion.
type FreedBlock struct {
	Key   FreedKey
	PG    uint32
	Epoch uint64
	Len   uint32 // bytes
	At    int64  // when it was freed, ns
}

// FreedBlocks lists up to limit blocks that were freed before the given time, in the order in which
// they were freed. The list starts after the key after; the zero key starts at the beginning.
func FreedBlocks(v kv.View, after FreedKey, before int64, limit int) ([]FreedBlock, error) {
	var list []FreedBlock
	lo := append(freedKey(after.Index, after.Block), 0)
	err := scanRecords(v, lo, []byte{prefixFreed + 1}, func(k []byte, f *freed) bool {
		if len(list) >= limit || f.At >= before {
			return false
		}
		list = append(list, FreedBlock{FreedKey{keyInt(k, 0), blockOf(k)}, f.PG, f.Epoch, f.Len, f.At})
		return true
	})
	return list, err
}

// ForgetFreed removes the records of freed blocks, once the chunk servers have deleted their copies.
// Items that are not in the queue are ignored, so a repeated entry does nothing.
func ForgetFreed(tx kv.Tx, items []FreedKey) error {
	for _, x := range items {
		k := freedKey(x.Index, x.Block)
		if _, ok, err := tx.Get(k); err != nil {
			return err
		} else if !ok {
			continue
		}
		rec, _, err := block(tx, x.Block)
		if err != nil {
			return err
		}
		discardLayout(tx, 0, x.Block, rec.Cold)
		tx.Delete(k)
		tx.Delete(blockKey(x.Block))
	}
	return nil
}
