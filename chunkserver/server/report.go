package server

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/wire"
)

// failedReadTTL bounds how long a failed read waits for a leader, which may be too
// old to ask.
const failedReadTTL = 10 * time.Minute

// failedReads remembers S3 objects that failed to read, until their group's leader
// has noted them.
type failedReads struct {
	mu    sync.Mutex // leaf
	since map[layoutKey]time.Time
}

func (f *failedReads) add(b *chunk.ColdBlock) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.since == nil {
		f.since = map[layoutKey]time.Time{}
	}
	if len(f.since) < chunk.MaxPerCall {
		f.since[layoutKey{b.Group, b.ID}] = time.Now()
	}
}

// list forgets noted, and returns the other blocks of a group, or with 0 of all groups.
func (f *failedReads) list(group uint32, noted []chunk.BlockID) (ids []chunk.BlockID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range noted {
		delete(f.since, layoutKey{group, id})
	}
	for key, since := range f.since {
		if time.Since(since) > failedReadTTL {
			delete(f.since, key)
		} else if group == 0 || key.group == group {
			ids = append(ids, key.id)
		}
	}
	return ids
}

func (s *Server) report(_ context.Context, req *chunkrpc.ReportRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.report", &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	before, advanced := s.witness.advance(&req.Grant, req.Position)
	if advanced && req.Position.Epoch > before.Epoch { // the group's terms have gone back
		s.fences.forget(req.Grant.Owner.Group)
	}
	return &chunkrpc.ReportReply{Report: chunk.Report{
		Version:     s.cfg.Version,
		Position:    before,
		FailedReads: s.failedReads.list(req.Grant.Owner.Group, req.Noted),
	}}, nil
}
