package server

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// A new leader asks the previous leader for the leases of the sessions that do not reclaim them:
// see core.HeldLeases. Without an answer it waits for those sessions, so every failure here is harmless.

const (
	callHeldLeases = "HeldLeases" // heldLeasesCall -> heldLeasesReply; any server

	// reclaimHeadStart lets the mounts that are well reclaim for themselves.
	reclaimHeadStart = 250 * time.Millisecond
	// leasesPerPage keeps a reply below rpc.MaxMessage.
	leasesPerPage = 1 << 17
	// resignTimeout bounds how long a server that is stopping hands over its groups.
	resignTimeout = 3 * time.Second
)

type heldLeasesCall struct {
	Group   uint32
	Term    uint64
	Session meta.SessionID
	Page    int
}

type heldLeasesReply struct {
	core.HeldLeases      // zero if this server does not know them
	More            bool // Reads or Writes continue on the next page
}

// succession is a replica's part in changes of leader.
type succession struct {
	ended atomic.Pointer[core.EndedTerm] // the term that this replica has just led, or nil
	asked atomic.Uint64                  // the last term in which it has finished asking its predecessor
}

// keepEndedTerm remembers the core's last term until its sessions would have expired.
func (h *host) keepEndedTerm() {
	if ended := h.core.TakeEndedTerm(); ended != nil {
		h.succession.ended.Store(ended)
		h.clock.AfterFunc(h.env.SessionTTL, func() { h.succession.ended.CompareAndSwap(ended, nil) })
	}
}

// heldLeases serves callHeldLeases.
func (r *replicaSet) heldLeases(_ context.Context, q *heldLeasesCall) (*heldLeasesReply, error) {
	h, err := r.host(q.Group)
	if err != nil {
		return nil, err
	}
	reply := new(heldLeasesReply)
	if ended := h.succession.ended.Load(); ended != nil {
		if held, known := ended.LeasesOf(q.Session); known && held.Term == q.Term && q.Page >= 0 {
			first, end := q.Page*leasesPerPage, (q.Page+1)*leasesPerPage
			page := func(inos []meta.Ino) []meta.Ino { return inos[min(first, len(inos)):min(end, len(inos))] }
			reply.HeldLeases, reply.More = held, max(len(held.Reads), len(held.Writes)) > end
			reply.Reads, reply.Writes = page(held.Reads), page(held.Writes)
		}
	}
	return reply, nil
}

// askPredecessor gives the core what the leader of the previous term knows of the absent sessions.
func (r *router) askPredecessor(h *host, term uint64) {
	defer h.succession.asked.Store(term)
	if len(h.absentSessions(h.tasks, false)) == 0 || retry.Sleep(h.tasks, reclaimHeadStart) != nil {
		return
	}
	absent := h.absentSessions(h.tasks, false)
	var wg sync.WaitGroup
	for _, member := range h.group.Members() {
		wg.Go(func() {
			for _, id := range absent {
				held, err := r.fetchLeases(h.tasks, member.Addr, heldLeasesCall{Group: h.id, Term: term - 1, Session: id})
				if err != nil {
					return // the server is down, or too old
				} else if held.Session == id {
					h.mail.put(held)
				}
			}
		})
	}
	wg.Wait()
}

func (r *router) fetchLeases(ctx context.Context, addr string, call heldLeasesCall) (held core.HeldLeases, _ error) {
	for ; ; call.Page++ {
		var reply heldLeasesReply
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		err := r.callAt(ctx, addr, callHeldLeases, &call, &reply)
		cancel()
		reply.Reads, reply.Writes = append(held.Reads, reply.Reads...), append(held.Writes, reply.Writes...)
		held = reply.HeldLeases
		if err != nil || !reply.More {
			return held, err
		}
	}
}

// inspection is an event that reads the core instead of stepping it.
type inspection struct {
	core.Tick
	read func(*core.Server)
}

// absentSessions is core.Server.AbsentSessions. It returns none if ctx ends first.
func (h *host) absentSessions(ctx context.Context, onlyAwaited bool) []meta.SessionID {
	answer := make(chan []meta.SessionID, 1)
	h.mail.put(inspection{read: func(c *core.Server) { answer <- c.AbsentSessions(onlyAwaited) }})
	select {
	case ids := <-answer:
		return ids
	case <-ctx.Done():
	case <-h.ctx.Done():
	}
	return nil
}

// checkSucceeded fails with errs.Again while this leader may still need its predecessor.
func (h *host) checkSucceeded() error {
	if term, _ := h.group.IsLeading(); h.succession.asked.Load() != term {
		return errs.E("", errs.Again, "the new leader is taking over the leases", nil)
	}
	return nil
}

// Resign hands the groups that this server leads to other servers, as far as that succeeds within a few
// seconds. Before a planned stop, it spares their mounts an election and the wait for paused mounts.
func (s *Server) Resign(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, resignTimeout)
	defer cancel()
	isFit := func(f consensus.FollowerHealth) bool { return f.Reachable && !f.Lagging }
	var wg sync.WaitGroup
	for _, h := range s.replicas.all() {
		if h.id == 0 || !slices.ContainsFunc(h.group.Health().Followers, isFit) || !h.hasSessions() {
			continue
		}
		wg.Go(func() {
			call := meta.TransferCall{Group: h.id, From: s.cfg.ID}
			_ = untilNotAgain(ctx, func() error { return s.router.callGroup(ctx, h.id, meta.CallTransfer, &call, &meta.Empty{}) })
		})
	}
	wg.Wait()
}

func (h *host) hasSessions() bool {
	sessions, _ := read(h.view, state.Sessions)
	return len(sessions) > 0
}
