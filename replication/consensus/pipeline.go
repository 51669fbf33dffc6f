package consensus

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.Transport.AppendEntriesPipeline(id, t.g.cfg.resolve(id, addr))
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	p := &pipeline{AppendPipeline: inner, g: t.g, responses: make(chan raft.AppendFuture), stopRelay: stop}
	go p.relay(ctx, parseID(id))
	return p, nil
}

// pipeline falls silent on a full or hung disk, as transport.AppendEntries does.
type pipeline struct {
	raft.AppendPipeline
	g         *Group
	responses chan raft.AppendFuture
	stopRelay context.CancelFunc

	// Of the last request. The library sends from one goroutine.
	commitIndex uint64
	sentAt      time.Time
}

// AppendEntries implements raft.AppendPipeline. The library repeats the commit index after each
// CommitTimeout, which is most of an idle cluster's work. Most repetitions are dropped; the rest
// reveal a broken connection. The library takes its futures from Consumer only.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.g.cfg.checkDisk(); err != nil {
		return nil, err
	}
	if len(req.Entries) == 0 && req.LeaderCommitIndex == p.commitIndex && time.Since(p.sentAt) < p.g.cfg.Tuning.Heartbeat {
		if req.PrevLogEntry == p.commitIndex {
			p.awaitEntries()
		}
		return nil, nil
	}
	p.commitIndex, p.sentAt = req.LeaderCommitIndex, time.Now()
	return p.AppendPipeline.AppendEntries(req, resp)
}

// relay passes responses on, and closes the pipeline at the first refusal. The library stops reading
// then, but may go on sending. That would block for ever, and leave the follower with heartbeats only.
func (p *pipeline) relay(ctx context.Context, follower uint32) {
	defer p.AppendPipeline.Close()
	for accepted := true; accepted; {
		var f raft.AppendFuture
		select {
		case f = <-p.AppendPipeline.Consumer():
			accepted = f.Response().Success
			p.g.followers.observe(follower, f.Request(), f.Response(), f.Error(), p.g.raft.CommitIndex())
		case <-ctx.Done():
			return
		}
		select {
		case p.responses <- f:
		case <-ctx.Done():
			return
		}
	}
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.stopRelay()
	return p.AppendPipeline.Close()
}
