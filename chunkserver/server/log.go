package server

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/internal/blocking"
	"agentdrive/internal/errs"
)

const (
	// After busyAppends in a row, a connection gets a thread of its own until it is idle.
	busyAppends       = 32
	dedicatedIdleTime = 2 * time.Second
	// maxDedicated is low because each may occupy a slot of the scheduler. With more busy logs,
	// the network poller seldom sleeps and so costs little.
	maxDedicated = 2
)

// dedicateThread takes a connection out of the network poller, if few others are.
func (s *Server) dedicateThread(c *dataConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.dedicated == maxDedicated || c.in.Buffered() > 0 {
		return
	}
	if converted := blocking.Convert(c.conn); converted != c.conn {
		delete(s.conns, c.conn)
		s.conns[converted] = true
		s.dedicated++
		c.conn, c.idleTime = converted, dedicatedIdleTime
		c.in.Reset(converted)
	}
}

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
	has, err := logs.Has(ctx, g, []chunk.BlockID{log.Block(chunk.LogSeal), log.Block(position - 1)})
	if err != nil {
		return err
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
