package blockio

import (
	"context"
	"log/slog"
	"time"

	"agentdrive/chunkserver/chunk"
)

// ReadFunc is Reader.Read or Reader.ReadUnlessDeleted.
type ReadFunc func(ctx context.Context, g chunk.Grant, members []chunk.ServerID, id chunk.BlockID, off uint32, dst []byte) error

// Readers read the blocks of a mount.
type Readers struct{ warm, cold *Reader }

// NewReaders returns readers that ask the member near first, if it is not 0.
func NewReaders(stores, coldStores Stores, near chunk.ServerID, log *slog.Logger) (*Readers, error) {
	warm, err := NewReader(ReaderConfig{
		// The loser of a hedged read closes its connection, and a new one costs a handshake and TCP's slow start.
		// So a read outwaits a busy processor, and the slow start over a long link.
		Stores: stores, HedgeMin: 30 * time.Millisecond, HedgeMax: 500 * time.Millisecond,
		Distance: func(id chunk.ServerID) int {
			if id == near {
				return 0
			}
			return 1
		},
		OnCorrupt: func(c Corrupt) {
			log.Error("a copy of a block is corrupt; another is read", "block", c.Block.String(), "server", c.Member, "err", c.Err)
		},
	})
	if err != nil {
		return nil, err
	}
	cold, err := NewReader(ReaderConfig{Stores: coldStores, HedgeMin: ColdHedge, HedgeMax: ColdHedge})
	return &Readers{warm, cold}, err
}

// Choose returns the function for a kind of block.
func (r *Readers) Choose(cold, maybeDeleted bool) ReadFunc {
	reader := r.warm
	if cold {
		reader = r.cold
	}
	if maybeDeleted {
		return reader.ReadUnlessDeleted
	}
	return reader.Read
}
