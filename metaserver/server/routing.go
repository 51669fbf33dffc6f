package server

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// layout reads this server's copy of the layout. It returns nil if there is none, or if
// group 0 cannot be read.
func (s *Server) layout() (l *meta.GroupLayout) {
	_ = s.root.view(func(v kv.View) (err error) {
		l, err = state.Layout(v)
		return err
	})
	return l
}

// host returns the replica of a group. Without one, the server answers like a follower,
// which clients of every release understand, and names a server that knows more.
func (s *Server) host(group uint32) (*host, error) {
	if h := s.replicas.get(group); h != nil {
		return h, nil
	}
	elsewhere := errs.E("group", errs.NotLeader, fmt.Sprintf("group %d is not on server %d", group, s.cfg.ID), nil)
	l := s.layout()
	if holders := s.peersOf(l.Of(group).Servers); len(holders) > 0 {
		return nil, elsewhere.WithHint(holders[rand.IntN(len(holders))].Addr)
	}
	if !s.root.isLeading() && group <= meta.MaxGroups {
		_, leader := s.root.group.Leader() // its layout may be newer
		return nil, elsewhere.WithHint(leader)
	}
	last := int(s.cfg.Groups)
	if l != nil {
		last = len(l.Groups)
	}
	if int(group) <= last {
		return nil, elsewhere
	}
	return nil, errs.E("group", errs.Invalid, fmt.Sprintf("no group %d; there are 0 to %d", group, last), nil)
}

// askForLeader passes a LeaderCall on to the other servers, and returns the first answer.
func (s *Server) askForLeader(ctx context.Context, q meta.LeaderCall) (*meta.LeaderReply, error) {
	q.Forwarded = true
	req, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	others := slices.DeleteFunc(s.metaServers(), func(peer meta.ServerInfo) bool { return uint32(peer.ID) == s.cfg.ID })
	answers := make(chan *meta.LeaderReply, len(others))
	for _, peer := range others {
		go func() {
			reply := new(meta.LeaderReply)
			if s.callAt(ctx, peer.Address, meta.CallLeader, req, reply) != nil {
				reply = nil
			}
			answers <- reply
		}()
	}
	for range others {
		if reply := <-answers; reply != nil {
			reply.Here = false
			return reply, nil
		}
	}
	return nil, noLeaderError(q.Group)
}

func noLeaderError(group uint32) error {
	return errs.E("group.call", errs.Unavailable, fmt.Sprintf("group %d has no leader", group), nil)
}

// leaderAddress returns the address of the server that probably leads a group.
func (s *Server) leaderAddress(ctx context.Context, group uint32) (string, error) {
	h, err := s.host(group)
	if err == nil {
		if _, address := h.group.Leader(); address != "" {
			return address, nil
		}
		if group == 0 || !s.placed.Load() { // otherwise the replica may not be a member
			return "", noLeaderError(group)
		}
	} else if !errs.Is(err, errs.NotLeader) {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	reply, err := s.askForLeader(ctx, meta.LeaderCall{Group: group})
	if err != nil {
		return "", err
	}
	return reply.Address, nil
}

// callGroup makes a call of the leader of a group, here or elsewhere. It is
// idempotent, so it is repeated until a leader answers or ctx ends.
func (s *Server) callGroup(ctx context.Context, group uint32, method string, call, reply any) error {
	req, err := json.Marshal(call)
	if err != nil {
		return err
	}
	for {
		addr, err := s.leaderAddress(ctx, group)
		if err == nil {
			err = s.callAt(ctx, addr, method, req, reply)
		}
		if !errs.Is(err, errs.NotLeader) && !errs.Is(err, errs.Unavailable) {
			return err
		}
		if wait := s.pause(ctx, retryPause); wait != nil {
			return err
		}
	}
}

func (s *Server) callAt(ctx context.Context, addr, method string, req []byte, reply any) error {
	cc, err := s.peers.conn(addr)
	if err != nil {
		return err
	}
	b, err := rpc.CallUnary(ctx, cc, errorCodec(addr), rpc.Method{Service: meta.AdminService, Name: method}, req)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, reply); err != nil {
		return errs.E("group.call", errs.Corrupt, fmt.Sprintf("reply of %s from %s", method, addr), err)
	}
	return nil
}
