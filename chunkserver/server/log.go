package server

import (
	"context"
	"encoding/binary"
	"sync"

	"agentdrive/chunkserver/chunk"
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
	b.Reserve = position == chunk.LogSeal // a full server must not hold up a recovery
	lock := s.logLocks.of(log)
	lock.Lock()
	defer lock.Unlock()
	has, err := s.store.Has(ctx, g, []chunk.BlockID{log.Block(chunk.LogSeal), log.Block(position - 1)})
	if err != nil {
		return err
	}
	if err := chunk.CheckAppend(position, has[0], has[1]); err != nil {
		return err
	}
	return s.store.Put(ctx, g, b)
}
