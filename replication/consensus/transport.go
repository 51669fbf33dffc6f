package consensus

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

var (
	errNoVote   = errors.New("this server started empty and does not vote until it has caught up")
	errNoTerm   = errors.New("this server started empty and has not confirmed the leader's term with the other servers")
	errDiskFull = errors.New("this server's disk is full")
	errDiskHung = errors.New("this server's disk does not complete writes")
)

// transport sits between the Raft library and the network. It resolves
// addresses, records the progress of followers, and holds back the messages
// that this replica must not send or act on.
type transport struct {
	raft.Transport
	g        *Group
	incoming chan raft.RPC

	heartbeatDue sync.Map     // time.Time by raft.ServerID
	heartbeats   sync.RWMutex // shared while the library handles a heartbeat
}

var (
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.incoming }

// receive passes admitted requests to the library.
func (t *transport) receive() {
	for {
		select {
		case rpc := <-t.Transport.Consumer():
			if !t.admit(rpc) {
				continue
			}
			select {
			case t.incoming <- rpc:
			case <-t.g.stop:
				return
			}
		case <-t.g.stop:
			return
		}
	}
}

// SetHeartbeatHandler implements raft.Transport.
func (t *transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.Transport.SetHeartbeatHandler(func(rpc raft.RPC) {
		if t.admit(rpc) {
			t.heartbeats.RLock()
			defer t.heartbeats.RUnlock()
			handle(rpc)
		}
	})
}

// awaitHeartbeats waits for the heartbeats that began before the library stopped. They run on the
// network's goroutines, which the library does not wait for, and it panics if it cannot store their term.
func (t *transport) awaitHeartbeats() {
	t.heartbeats.Lock()
	defer t.heartbeats.Unlock()
}

// admit reports whether the library may see a request, and answers it if not.
func (t *transport) admit(rpc raft.RPC) bool {
	var err error
	switch req := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		if err = t.g.checkLeader(req.RPCHeader, req.Term); err == nil {
			err = t.mayFollow(req.Term, req.PrevLogEntry, req.PrevLogTerm)
		}
		for i := 0; err == nil && i < len(req.Entries); i++ {
			entry := req.Entries[i]
			if err = t.g.checkHistory(req.Term, entry.Index, entry.Term); err == nil {
				err = t.g.checkEntry(req.Term, entry)
			}
		}
		if err == nil {
			t.g.noteMatch(req)
		}
	case *raft.InstallSnapshotRequest:
		if err = t.mayFollow(req.Term, req.LastLogIndex, req.LastLogTerm); err != nil {
			// Unread bytes would be parsed as the next request.
			go func() {
				_, rerr := io.Copy(io.Discard, rpc.Reader)
				refuse(rpc, errors.Join(err, rerr))
			}()
			return false
		}
	default:
		err = t.mayVote()
	}
	if err != nil {
		refuse(rpc, err)
	}
	return err == nil
}

// refuse answers a request with an error. AppendEntries also needs a response,
// because the library's pipelines read it without looking at the error.
func refuse(rpc raft.RPC, err error) {
	if _, pipelined := rpc.Command.(*raft.AppendEntriesRequest); pipelined {
		rpc.Respond(&raft.AppendEntriesResponse{}, err)
		return
	}
	rpc.Respond(nil, err)
}

func (t *transport) mayFollow(leaderTerm, index, term uint64) error {
	if err := t.g.cfg.checkDisk(); err != nil {
		return err
	}
	if leaderTerm < t.g.catchUp.minTerm.Load() {
		return errNoTerm
	}
	return t.g.checkHistory(leaderTerm, index, term)
}

func (t *transport) mayVote() error {
	if t.g.catchUp.active.Load() {
		return errNoVote
	}
	return t.g.cfg.checkDisk()
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	<-t.g.started
	if isHeartbeat(req) {
		t.awaitHeartbeat(id)
	}
	err := t.g.cfg.checkDisk() // without heartbeats the others elect a leader that can write
	if err == nil {
		err = t.Transport.AppendEntries(id, t.g.cfg.resolve(id, addr), req, resp)
	}
	if err == nil && len(resp.ID) > 0 && raft.ServerID(resp.ID) != id {
		err = fmt.Errorf("server %s answers at the address of server %s", resp.ID, id)
	}
	t.g.followers.observe(parseID(id), req, resp, err, t.g.raft.CommitIndex())
	if err != nil && !isHeartbeat(req) {
		t.awaitFollower(parseID(id), req.Term)
	}
	return err
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(
	id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	<-t.g.started
	began, release := time.Now(), t.g.log.pins.pin(req.LastLogIndex)
	if err := t.Transport.InstallSnapshot(id, t.g.cfg.resolve(id, addr), req, resp, data); err != nil {
		release(0)
		t.awaitFollower(parseID(id), req.Term)
		return err
	}
	release(pinGrace + replayFactor*time.Since(began))
	return nil
}

// awaitFollower delays the report of a failure until the follower answers a
// heartbeat. The library doubles its backoff with each failure, up to 10 s, and
// nothing interrupts it; this way an outage counts as one failure. A leadership
// transfer may be waiting for the calling goroutine, so it ends the delay.
func (t *transport) awaitFollower(id uint32, term uint64) {
	g := t.g
	for g.leads(term) && g.transfers.Load() == 0 && g.followers.get(id, term).answered.IsZero() {
		if _, member := g.member(id); !member || !g.sleep(g.cfg.Tuning.Heartbeat/10) {
			return
		}
	}
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.mayVote() != nil {
		*resp = raft.RequestVoteResponse{Term: req.Term}
		return nil
	}
	return t.Transport.RequestVote(id, t.g.cfg.resolve(id, addr), req, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	inner, supported := t.Transport.(raft.WithPreVote)
	if allowed := t.mayVote() == nil; !allowed || !supported {
		*resp = raft.RequestPreVoteResponse{Term: req.Term, Granted: allowed}
		return nil
	}
	return inner.RequestPreVote(id, t.g.cfg.resolve(id, addr), req, resp)
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.Transport.TimeoutNow(id, t.g.cfg.resolve(id, addr), req, resp)
}

// Close implements raft.WithClose.
func (t *transport) Close() error {
	if c, ok := t.Transport.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}
