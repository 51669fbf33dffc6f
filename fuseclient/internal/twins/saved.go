package twins

import (
	"cmp"
	"encoding/binary"
	"slices"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// savedRecord is a Record in the store.
type savedRecord Record

// Wire codes the fields in order.
func (r *savedRecord) Wire(c *wire.Coder) {
	c.U64(&r.seq)
	wire.Uint(c, &r.Ino)
	c.U64(&r.Off)
	wire.List(c, &r.Hashes, func(c *wire.Coder, hash *uint64) {
		var word [8]byte
		binary.LittleEndian.PutUint64(word[:], *hash)
		c.Fixed(word[:])
		if c.Decoding() {
			*hash = binary.LittleEndian.Uint64(word[:])
		}
	})
	wire.List(c, &r.Pieces, wirePiece)
}

func wirePiece(c *wire.Coder, p *core.Piece) {
	c.U32(&p.Len)
	c.U32(&p.BlockOff)
	c.Bytes(&p.Data)
	hasBlock := p.Block != nil
	c.Bool(&hasBlock)
	if hasBlock && c.Decoding() {
		p.Block = new(meta.BlockRef)
	}
	if hasBlock {
		p.Block.Wire(c)
	}
}

// savedVersion is the version of package meta's encodings in a record.
const savedVersion = 3

func (t *Table) saveLocked(r *Record) {
	if t.store != nil {
		t.store.Replace(&r.saved, t.kind, wire.Marshal(make([]byte, 0, r.cost()), savedVersion, (*savedRecord)(r)))
	}
}

// SaveTo makes an empty table keep its twins in a store too, as records of a kind, for the next daemon. If
// inherit is set, the table begins with the twins that are there. Otherwise those are deleted.
func (t *Table) SaveTo(store *shmstore.Store, kind shmstore.Kind, inherit bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.store, t.kind = store, kind
	var found []*Record
	err := store.Scan(func(ref shmstore.Ref, k shmstore.Kind, data []byte) error {
		if k != kind {
			return nil
		}
		r := &Record{saved: ref}
		found = append(found, r)
		return wire.Unmarshal(slices.Clone(data), savedVersion, (*savedRecord)(r))
	})
	if err != nil {
		return err
	}
	slices.SortFunc(found, func(a, b *Record) int { return cmp.Compare(a.seq, b.seq) })
	for _, r := range found {
		t.lastSeq = r.seq
		if inherit {
			t.insertLocked(r)
		} else {
			store.Replace(&r.saved, kind, nil)
		}
	}
	return nil
}
