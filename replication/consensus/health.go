package consensus

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Health tells whether a replica would help its group survive a failure.
type Health struct {
	Leading   bool
	Followers []FollowerHealth // the other voters; only on the leader

	CatchingUp bool     // started empty; does not vote yet
	LowSpace   bool     // the disk is below the reserve
	DiskFull   bool     // the reserve is used up; the replica waits for space
	DiskHung   bool     // a read or write has not returned for disk.HangTime
	Differs    []uint32 // servers whose state had another digest at the same index
	Stopped    error    // why the replica stopped itself, or nil
}

// FollowerHealth is what a leader knows of a follower from Raft's own messages.
type FollowerHealth struct {
	Peer
	Reachable bool
	Behind    uint64 // committed entries that it lacked at its last answer; rarely 0 under load
	Lagging   bool   // it is not known to have what was committed a moment ago
	Ahead     bool   // its log is longer than the leader's
}

// staleHeartbeats is the number of heartbeat timeouts after which a follower
// counts as unreachable or lagging.
const staleHeartbeats = 4

// Health answers from memory, also after the group has stopped.
func (g *Group) Health() Health {
	h := Health{
		CatchingUp: g.catchUp.active.Load(), Stopped: g.Err(), Differs: slices.Clone(g.peers.Load().differs),
		LowSpace: g.cfg.Reserve.Low(), DiskFull: g.cfg.Reserve.Full(), DiskHung: g.cfg.Watchdog.Hung(),
	}
	term, leading := g.IsLeading()
	h.Leading = leading
	if !leading {
		return h
	}
	commit, stale := g.raft.CommitIndex(), staleHeartbeats*g.cfg.Tuning.Heartbeat
	for _, peer := range g.others(g.voters()) {
		p := g.followers.get(peer.ID, term)
		h.Followers = append(h.Followers, FollowerHealth{
			Peer: peer, Reachable: time.Since(p.answered) < stale, Behind: commit - min(commit, p.last),
			Lagging: !p.matched || p.last < commit && time.Since(p.current) >= stale,
			Ahead:   p.last > g.LastIndex(),
		})
	}
	return h
}

// progress is a follower's replication state in one leader term.
type progress struct {
	term     uint64
	answered time.Time // zero after a failed request
	matched  bool      // its log is a prefix of the leader's
	last     uint64    // end of its log
	current  time.Time // it has everything that was committed at this time
	target   uint64    // the commit index at targetAt
	targetAt time.Time

	transferFailed time.Time
}

// missedTransfer reports whether the follower has failed to take over, and has not caught up since.
func (p progress) missedTransfer() bool { return p.current.Before(p.transferFailed) }

// followers tracks progress, which the Raft library does not expose.
type followers struct {
	mu   sync.Mutex
	byID map[uint32]progress
}

func (f *followers) get(id uint32, term uint64) progress {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.byID[id]; p.term == term {
		return p
	}
	return progress{}
}

func (f *followers) noteFailedTransfer(id uint32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	p.transferFailed = time.Now()
	f.byID[id] = p
}

// observe records the result of a request. That includes pipelined ones, because the
// library may start a pipeline right after a single request has failed.
func (f *followers) observe(id uint32, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error, commit uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.byID[id]
	if req.Term < p.term {
		return
	}
	if req.Term > p.term {
		p = progress{term: req.Term}
	}
	ok := err == nil && resp.Success
	if !isHeartbeat(req) {
		p.matched = ok
	}
	now := time.Now()
	p.answered = time.Time{}
	if err == nil {
		p.answered, p.last = now, resp.LastLog
	}
	if !ok || !p.matched {
		p.current, p.target, p.targetAt = time.Time{}, commit, now
	} else if p.last >= p.target {
		p.current, p.target, p.targetAt = p.targetAt, commit, now
	}
	f.byID[id] = p
}

func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return req.PrevLogEntry == 0 && len(req.Entries) == 0 && req.LeaderCommitIndex == 0
}
