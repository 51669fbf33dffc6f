package server

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/share"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// tenants schedules and limits the requests of sessions. Those of servers are exempt.
type tenants struct {
	mu    sync.Mutex // guards the fields below; leaf
	queue share.Queue
	meter share.Meter
}

func monotonic() time.Duration { return time.Duration(clock.Real{}.Mono()) }

// inOrder runs a call of the store. It waits only for earlier calls of the same session.
func (t *tenants) inOrder(o chunk.Owner, size int, call func() error) error {
	if o.Drive == 0 {
		return call()
	}
	t.mu.Lock()
	ready := t.queue.Enter(monotonic(), o, size)
	t.mu.Unlock()
	if ready != nil {
		<-ready
	}
	err := call()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queue.Leave(monotonic(), o, size)
	return err
}

func (t *tenants) markActive(o chunk.Owner) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queue.MarkActive(monotonic(), o)
}

// allowRead refuses a read rather than delaying it, which would occupy a connection that
// other drives share, and make the mount ask the other replicas too.
func (t *tenants) allowRead(o chunk.Owner, size uint32) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if o.Drive == 0 || t.meter.Read(monotonic(), o, uint64(size)) {
		return nil
	}
	return errs.E(opGet, errs.Again, "the drive is at its bandwidth limit", nil)
}

func (s *Server) traffic(_ context.Context, req *chunkrpc.TrafficRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.traffic", &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	s.tenants.mu.Lock()
	defer s.tenants.mu.Unlock()
	return &chunkrpc.TrafficReply{Reads: s.tenants.meter.Exchange(monotonic(), req.Grant.Owner.Group, req.Allowances)}, nil
}
