package server

import (
	"context"
	"encoding/binary"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// These bound the space of an untrusted session's write log, which no quota counts.
const (
	meteredRecords    = 1 << 15
	meteredRecordSize = 1 << 20 // that of a volume, whose holder has a token too
)

// logLocks order the appends to a write log with its seal. A lock is held across the
// sync, and there are enough for logs to seldom share one.
type logLocks [1 << 12]sync.Mutex

func (l *logLocks) of(id chunk.LogID) *sync.Mutex {
	return &l[int(binary.BigEndian.Uint16(id[:]))%len(l)]
}

// appendRecord stores a block of a write log.
func (s *Server) appendRecord(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	log, position := b.ID.InLog()
	if position.IsMarker() {
		if err := s.allowServer("chunk.append", &g, chunk.RightWrite); err != nil {
			return err
		}
	}
	logs, err := s.logStore(ctx, position)
	if err != nil {
		return err
	}
	b.Reserve = position == chunk.LogSeal // a full server must not hold up a recovery
	lock := s.logLocks.of(log)
	lock.Lock()
	defer lock.Unlock()
	has, err := logs.Has(ctx, g, []chunk.BlockID{log.Block(chunk.LogSeal), log.Block(position - 1), log.Block(position - meteredRecords)})
	if err != nil {
		return err
	}
	if g.Rights&chunk.Metered != 0 && (has[2] || len(b.Data) > meteredRecordSize) {
		return errs.E("chunk.append", errs.TooBig, "the record is too large, or the write log too long", nil)
	}
	if err := chunk.CheckAppend(position, has[0], has[1]); err != nil {
		return err
	}
	return logs.Put(ctx, g, b)
}

// logStore returns the store for a record. A full server starts no log, which could not be folded.
func (s *Server) logStore(ctx context.Context, position chunk.LogPosition) (chunk.Store, error) {
	if position.Record() == 0 {
		if status, err := s.store.Status(ctx); err != nil || status.ReadOnly {
			return nil, errs.E("chunk.append", errs.NoSpace, "the server takes no blocks", err)
		}
	}
	if separate, ok := s.store.(interface{ Logs() (chunk.Store, error) }); ok {
		return separate.Logs()
	}
	return s.store, nil
}
