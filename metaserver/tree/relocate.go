package tree

import (
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Move says that a new block holds a copy of a range of a file.
type Move struct {
	Ino      meta.Ino
	Version  uint64 // DataVersion of the file when the range was read
	Off      uint64
	Len      uint32
	BlockOff uint32
}

// Relocation is a block written by compaction, and the ranges copied into it.
type Relocation struct {
	Block meta.NewBlock
	Moves []Move
}

// Wire codes the fields in order.
func (x *Relocation) Wire(c *wire.Coder) {
	x.Block.Wire(c)
	wire.List(c, &x.Moves, func(c *wire.Coder, m *Move) {
		wire.Uint(c, &m.Ino)
		c.U64(&m.Version)
		c.U64(&m.Off)
		c.U32(&m.Len)
		c.U32(&m.BlockOff)
		if c.Decoding() && c.Err() == nil && (m.Len == 0 || m.Off > meta.MaxSize-uint64(m.Len) || uint64(m.BlockOff)+uint64(m.Len) > uint64(x.Block.Len)) {
			c.Fail("move of %d+%d to offset %d of a block of %d bytes", m.Off, m.Len, m.BlockOff, x.Block.Len)
		}
	})
}

// ReservedBlock is a block that compaction is about to write.
type ReservedBlock struct {
	ID    chunk.BlockID
	PG    uint32
	Epoch uint64
	Len   uint32
}

// Reservation lists the blocks that compaction may have written and has not
// published. A group has at most one.
type Reservation struct{ Blocks []ReservedBlock }

// Wire codes the list.
func (x *Reservation) Wire(c *wire.Coder) {
	wire.List(c, &x.Blocks, func(c *wire.Coder, b *ReservedBlock) {
		b.ID.Wire(c)
		c.U32(&b.PG)
		c.U64(&b.Epoch)
		c.U32(&b.Len)
		if c.Decoding() && c.Err() == nil && (b.Len == 0 || b.Len > chunk.MaxBlock) {
			c.Fail("reserved block of %d bytes", b.Len)
		}
	})
}

// Reserved reads the group's reservation.
func Reserved(v kv.View) (r Reservation, err error) {
	_, err = get(v, key(prefixReserved), &r)
	return r, err
}

// reservedLayer is the layer that the reservation is for, from meta.ClusterV5.
type reservedLayer struct{ Layer meta.LayerID }

func (x *reservedLayer) Wire(c *wire.Coder) { wire.Uint(c, &x.Layer) }

func reservedLayerKey() []byte { return []byte{prefixReserved, 0} }

// ReservedFor returns the layer of the group's reservation, or 0.
func ReservedFor(v kv.View) (meta.LayerID, error) {
	var r reservedLayer
	_, err := get(v, reservedLayerKey(), &r)
	return r.Layer, err
}

// ReserveFor is Reserve for the blocks of a layer. If they are freed, their records name
// the layer, and so go with its drive to another group.
func ReserveFor(tx kv.Tx, st Stamp, layer meta.LayerID, next Reservation) error {
	err := Reserve(tx, st, next)
	if err == nil && len(next.Blocks) > 0 {
		tx.Set(reservedLayerKey(), encode(&reservedLayer{layer}))
	}
	return err
}

// Reserve replaces the reservation, and frees the unpublished blocks of the old one.
func Reserve(tx kv.Tx, st Stamp, next Reservation) error {
	old, oldErr := Reserved(tx)
	layer, err := ReservedFor(tx)
	if err := cmp.Or(oldErr, err); err != nil {
		return err
	}
	if layer != 0 {
		tx.Delete(reservedLayerKey())
	}
	for _, b := range old.Blocks {
		published, err := BlockExists(tx, b.ID)
		if err != nil {
			return err
		}
		if !published {
			tx.Set(blockKey(b.ID), encode(&BlockRec{PG: b.PG, Epoch: b.Epoch, Len: b.Len, Layer: layer, State: BlockFreed}))
			tx.Set(freedKey(st.Index, b.ID), encode(&freed{st.Now, b.PG, b.Epoch, b.Len}))
		}
	}
	if len(next.Blocks) == 0 {
		tx.Delete(key(prefixReserved))
	} else {
		tx.Set(key(prefixReserved), encode(&next))
	}
	return nil
}

// Relocate points files at the copies of their data and ends the reservation.
// Bytes that were written, truncated or punched since they were read stay as they
// are. No attribute changes. errs.Stale: a block is no longer reserved.
func (s Space) Relocate(tx kv.Tx, st Stamp, list []Relocation) error {
	reserved, err := Reserved(tx)
	if err != nil {
		return err
	}
	for i := range list {
		if b := &list[i].Block; !slices.Contains(reserved.Blocks, ReservedBlock{b.ID, b.PG, b.Epoch, b.Len}) {
			return fail("tree.relocate", errs.Stale, "block %v is not reserved", b.ID)
		}
	}
	u, live, err := s.begin(tx, st)
	if err != nil {
		return err
	}
	for i := 0; live && i < len(list); i++ {
		for _, m := range list[i].Moves {
			if err := u.move(list[i].Block, m); err != nil {
				return err
			}
			if err := u.commit(); err != nil {
				return err
			}
		}
	}
	return Reserve(tx, st, Reservation{})
}

func (u *unit) move(to meta.NewBlock, m Move) error {
	n, err := u.load(m.Ino)
	if errs.Is(err, errs.Stale) {
		return nil
	}
	end := m.Off + uint64(m.Len)
	// Inside a trim, dead extents overlap living ones and may hold their keys.
	if err != nil || m.Off < n.Trim.To && end > n.Trim.From {
		return err
	}
	found, err := u.counterparts(n, []extent{{Extent: meta.Extent{Off: m.Off, Len: m.Len}}})
	if err == nil && found == nil {
		found, _, err = u.collectUpTo(u.tx, &n.inode, m.Off, end, 2*MaxPlanExtents, func(e *extent) bool { return e.end() <= end })
	}
	if err != nil {
		return err
	}
	var ch, pinned change
	for _, e := range found {
		// A write gives its extents a newer version, and cutting one keeps the
		// version: so an old extent still has the bytes that were read.
		if e.Version > m.Version || e.Off < m.Off {
			continue
		}
		moved := e
		moved.Kind, moved.Inline, moved.Block, moved.BlockOff = meta.ExtentBlock, nil, to.ID, m.BlockOff+uint32(e.Off-m.Off)
		switch sharing, err := u.layered.SharingOf(u.extentKey(n.Content, e.end()-1)); {
		case err != nil:
			return err
		case sharing == layers.Inherited:
			continue
		case sharing == layers.Pinned:
			pinned.drop, pinned.put = append(pinned.drop, e), append(pinned.put, moved)
			continue
		}
		ch.drop = append(ch.drop, e)
		if last := len(ch.put) - 1; last >= 0 && ch.put[last].end() == e.Off {
			ch.put[last].Len += e.Len
			ch.put[last].Version = max(ch.put[last].Version, e.Version)
			continue
		}
		ch.put = append(ch.put, moved)
	}
	if len(ch.put)+len(pinned.put) == 0 {
		return nil
	}
	fresh, err := u.publish([]meta.NewBlock{to})
	if err != nil {
		return err
	}
	n.dirty = len(ch.put) > 0
	if err := u.moveInPlace(n, pinned); err != nil {
		return err
	}
	u.execute(n, ch, fresh)
	return nil
}

// moveInPlace replaces extent records one for one, also for the snapshots and forks that read
// them. An ordinary write would keep the old copy of the data for those.
func (u *unit) moveInPlace(n *node, ch change) error {
	for i := range ch.put {
		val := encode(&ch.put[i])
		if err := layers.Replace(u.store, u.extentKey(n.Content, ch.put[i].end()-1), val); err != nil {
			return err
		}
		u.stored.add(prefixExtent, val, +1)
		u.stored.add(prefixExtent, encode(&ch.drop[i]), -1)
	}
	return nil
}
