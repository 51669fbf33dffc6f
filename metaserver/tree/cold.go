package tree

import (
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Pieces lists what chunk servers store for a block: its copies or its shards.
// Servers that have been removed are left out.
func (x *BlockRec) Pieces(id chunk.BlockID, m *meta.MapReply) (pieces []meta.BlockCopy) {
	if x.Cold == nil {
		for _, server := range m.Holders(x.PG, x.Epoch) {
			pieces = append(pieces, meta.BlockCopy{ID: id, Server: server})
		}
		return pieces
	}
	for i, server := range x.Cold.Servers {
		if m.StateOf(meta.ChunkRef(server)) != meta.ServerRemoved {
			pieces = append(pieces, meta.BlockCopy{ID: x.Cold.PieceID(id, i), Server: server})
		}
	}
	return pieces
}

// PiecesNeeded returns how many of its Pieces it takes to read a block.
func (x *BlockRec) PiecesNeeded() int {
	if x.Cold == nil {
		return 1
	}
	return int(x.Cold.Scheme.Data)
}

// ownsPiece reports whether piece is one of a block's shards, or its object.
func ownsPiece(l *chunk.Layout, block, piece chunk.BlockID) bool {
	index := int(piece[len(piece)-1])
	return l != nil && index < max(len(l.Servers), 1) && l.PieceID(block, index) == piece
}

// BlockOfPiece finds the block that a copy, shard or object was made for. current
// tells whether piece is the block's own id or part of its present layout.
func BlockOfPiece(v kv.View, piece chunk.BlockID) (id chunk.BlockID, rec BlockRec, current bool, err error) {
	if rec, current, err = block(v, piece); current || err != nil {
		return piece, rec, current, err
	}
	prefix := blockKey(piece)[:1+chunk.PiecePrefix]
	err = scanRecords(v, prefix, kv.PrefixEnd(prefix), func(k []byte, found *BlockRec) bool {
		id, rec = blockOf(k), *found
		current = ownsPiece(rec.Cold, id, piece)
		return !current
	})
	return id, rec, current, err
}

// Conversion gives a block a new layout.
type Conversion struct {
	ID chunk.BlockID
	// The block must still have the epoch From. It gets Epoch, whose members relay
	// its reads.
	From, Epoch uint64
	Copies      []chunk.ServerID // the servers of its plain copies, if it has them
	Layout      chunk.Layout
}

// Conversions is a list of them. The pending ones, whose pieces may have been
// written, are stored as one record.
type Conversions struct{ List []Conversion }

// Wire codes the list.
func (x *Conversions) Wire(c *wire.Coder) {
	wire.List(c, &x.List, func(c *wire.Coder, v *Conversion) {
		v.ID.Wire(c)
		c.U64(&v.From)
		c.U64(&v.Epoch)
		wire.List(c, &v.Copies, wire.Uint[chunk.ServerID])
		v.Layout.Wire(c)
	})
}

// PendingConversions reads the conversions that have begun and not ended.
func PendingConversions(v kv.View) (pending Conversions, err error) {
	_, err = get(v, key(prefixConverting), &pending)
	return pending, err
}

// Convert ends the pending conversions and begins next. Those in done take effect,
// unless their block has changed. The pieces of the others are discarded.
func Convert(tx kv.Tx, st Stamp, done, next Conversions) error {
	pending, err := PendingConversions(tx)
	if err != nil {
		return err
	}
	for _, p := range pending.List {
		rec, ok, err := block(tx, p.ID)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(done.List, func(d Conversion) bool { return d.ID == p.ID && d.Layout.Tag == p.Layout.Tag })
		if i < 0 || !ok || rec.State != BlockLive || rec.Epoch != p.From || (rec.Cold == nil) != (len(p.Copies) > 0) {
			discardLayout(tx, st.Now, p.ID, &p.Layout)
			continue
		}
		for _, server := range p.Copies {
			tx.Set(surplusKey(server, p.ID), encode(&surplus{st.Now}))
		}
		if err := replaceLayout(tx, st, p.ID, rec, p.Epoch, &done.List[i].Layout); err != nil {
			return err
		}
	}
	if len(next.List) == 0 {
		tx.Delete(key(prefixConverting))
	} else {
		tx.Set(key(prefixConverting), encode(&next))
	}
	return nil
}

// replaceLayout records that a block is complete in a new layout, or with nil as copies.
func replaceLayout(tx kv.Tx, st Stamp, id chunk.BlockID, rec BlockRec, epoch uint64, l *chunk.Layout) error {
	discardLayout(tx, st.Now, id, rec.Cold)
	var resolved totals
	resolved.add(len(rec.Missing), rec.Len)
	for _, server := range rec.Missing {
		tx.Delete(repairKey(server, id))
	}
	rec.Epoch, rec.Cold, rec.Missing = epoch, l, nil
	tx.Set(blockKey(id), encode(&rec))
	k, val, err := changeTotals(tx, totals{}, resolved)
	if k != nil {
		tx.Set(k, val)
	}
	return err
}

// discardLayout lists the pieces of a layout, which may be nil, for deletion.
func discardLayout(tx kv.Tx, now int64, id chunk.BlockID, l *chunk.Layout) {
	if l == nil {
		return
	}
	for i, server := range l.Servers {
		tx.Set(surplusKey(server, l.PieceID(id, i)), encode(&surplus{now}))
	}
	if l.InS3() {
		tx.Set(objectKey(l.PieceID(id, 0)), encode(&DiscardedObject{Bucket: l.Bucket, Since: now}))
	}
}

// DiscardedObject is an object in S3 that waits for deletion.
type DiscardedObject struct {
	ID     chunk.BlockID // in the key only
	Bucket string
	Since  int64 // Unix nanoseconds
}

// Wire codes everything but ID.
func (x *DiscardedObject) Wire(c *wire.Coder) {
	c.String(&x.Bucket)
	c.I64(&x.Since)
}

func objectKey(id chunk.BlockID) []byte { return append([]byte{prefixObject}, id[:]...) }

// DiscardedObjects lists up to limit objects with ids above after, ascending.
func DiscardedObjects(v kv.View, after chunk.BlockID, limit int) (list []DiscardedObject, err error) {
	err = scanRecords(v, append(objectKey(after), 0), []byte{prefixObject + 1}, func(k []byte, o *DiscardedObject) bool {
		o.ID = blockOf(k)
		list = append(list, *o)
		return len(list) < limit
	})
	return list, err
}

// ForgetObjects takes deleted objects off the list.
func ForgetObjects(tx kv.Tx, ids []chunk.BlockID) {
	for _, id := range ids {
		tx.Delete(objectKey(id))
	}
}

// PieceKnown reports whether the group accounts for something that a server stores,
// or with server 0 for an object: it is in use, being written, or listed for deletion.
func PieceKnown(v kv.View, server chunk.ServerID, piece chunk.BlockID) (bool, error) {
	if _, _, current, err := BlockOfPiece(v, piece); current || err != nil {
		return current, err
	}
	listed := surplusKey(server, piece)
	if server == 0 {
		listed = objectKey(piece)
	}
	if _, ok, err := v.Get(listed); ok || err != nil {
		return ok, err
	}
	pending, err := PendingConversions(v)
	return slices.ContainsFunc(pending.List, func(c Conversion) bool { return ownsPiece(&c.Layout, c.ID, piece) }), err
}
