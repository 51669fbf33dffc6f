package server

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

// router calls other metadata servers, and finds the leaders of groups.
type router struct {
	cfg        *Config
	background *background
	replicas   *replicaSet
	peers      *peers
}

// askForLeader passes a LeaderCall on to the other servers, and returns the first answer.
func (r *router) askForLeader(ctx context.Context, q meta.LeaderCall) (*meta.LeaderReply, error) {
	q.Forwarded = true
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	others := slices.DeleteFunc(r.replicas.metaServers(), func(peer meta.ServerInfo) bool { return uint32(peer.ID) == r.cfg.ID })
	answers := make(chan *meta.LeaderReply, len(others))
	for _, peer := range others {
		go func() {
			reply := new(meta.LeaderReply)
			if r.callAt(ctx, peer.Address, meta.CallLeader, &q, reply) != nil {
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
func (r *router) leaderAddress(ctx context.Context, group uint32) (string, error) {
	h, err := r.replicas.host(group)
	if err == nil {
		if _, address := h.group.Leader(); address != "" {
			return address, nil
		}
		if group == 0 || !r.replicas.dir.placed.Load() { // otherwise the replica may not be a member
			return "", noLeaderError(group)
		}
	} else if !errs.Is(err, errs.NotLeader) {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	reply, err := r.askForLeader(ctx, meta.LeaderCall{Group: group})
	if err != nil {
		return "", err
	}
	return reply.Address, nil
}

// callGroup makes a call of the leader of a group, here or elsewhere. It is
// idempotent, so it is repeated until a leader answers or ctx ends.
func (r *router) callGroup(ctx context.Context, group uint32, method string, call, reply any) error {
	for {
		addr, err := r.leaderAddress(ctx, group)
		if err == nil {
			err = r.callAt(ctx, addr, method, call, reply)
		}
		if !errs.Is(err, errs.NotLeader) && !errs.Is(err, errs.Unavailable) {
			return err
		}
		if wait := r.background.pause(ctx, retryPause); wait != nil {
			return err
		}
	}
}

func (r *router) callAt(ctx context.Context, addr, method string, call, reply any) error {
	req, err := json.Marshal(call)
	if err != nil {
		return err
	}
	b, err := r.peers.call(ctx, addr, rpc.Method{Service: meta.AdminService, Name: method}, req)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, reply); err != nil {
		return errs.E("group.call", errs.Corrupt, fmt.Sprintf("reply of %s from %s", method, addr), err)
	}
	return nil
}

// members asks the leader of a group for its committed members.
func (r *router) members(ctx context.Context, group uint32) (*membersReply, error) {
	reply := new(membersReply)
	return reply, r.callGroup(ctx, group, callMembers, &meta.GroupCall{Group: group}, reply)
}

// audit asks the leader of a group for its brief report, with the findings of maintenance.
func (r *router) audit(ctx context.Context, group uint32) (*meta.GroupReply, error) {
	reply := new(meta.GroupReply)
	return reply, r.callGroup(ctx, group, meta.CallGroup, &meta.GroupCall{Group: group, Audit: true, Brief: true, Paged: true}, reply)
}

// freshMap asks the leader of group 0 for the cluster map.
func (r *router) freshMap(ctx context.Context) (*meta.MapReply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply := new(meta.MapReply)
	return reply, r.callGroup(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, reply)
}

// leaderLimit is how long Leader waits for one: a client that asked a server which
// then hangs finds out.
const leaderLimit = 30 * time.Second

// leader tells clients of an election: those whose leader hangs, or is cut off,
// would only guess by its silence.
func (r *router) leader(ctx context.Context, q *meta.LeaderCall) (*meta.LeaderReply, error) {
	h, err := r.replicas.host(q.Group)
	if errs.Is(err, errs.NotLeader) && !q.Forwarded {
		return r.askForLeader(ctx, *q)
	} else if err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(ctx, leaderLimit)
	defer cancel()
	term, leader, err := h.group.Successor(wait, q.After)
	if errs.Is(err, errs.Timeout) && ctx.Err() == nil {
		return &meta.LeaderReply{Term: q.After}, nil
	} else if err != nil {
		return nil, err
	}
	return &meta.LeaderReply{Term: term, Address: leader.Addr, Here: leader.ID == r.cfg.ID}, nil
}

// askEach makes a call of several servers at once. The reply of one that fails is the zero value.
func askEach[R any](ctx context.Context, r *router, servers []meta.ServerInfo, method string, call any) []R {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	replies := make([]R, len(servers))
	var wg sync.WaitGroup
	for i, server := range servers {
		wg.Go(func() { _ = r.callAt(ctx, server.Address, method, call, &replies[i]) }) // status reports it
	}
	wg.Wait()
	return replies
}

// greetMembers returns the answers of those metadata servers that answer, this one included.
func (r *router) greetMembers(ctx context.Context) []meta.HelloReply {
	answers := askEach[meta.HelloReply](ctx, r, r.replicas.metaServers(), meta.CallHello, &meta.Empty{})
	return slices.DeleteFunc(answers, func(hello meta.HelloReply) bool { return hello.Cluster != r.cfg.clusterHex() })
}

// groupDrives asks the leader of a group for its drives.
func (r *router) groupDrives(ctx context.Context, group uint32) (drives []meta.DriveUse, err error) {
	for call := (meta.GroupCall{Group: group, Paged: true, AfterSession: math.MaxUint64}); ; call.AfterDrive = drives[len(drives)-1].ID {
		var page meta.GroupReply
		err := r.callGroup(ctx, group, meta.CallGroup, &call, &page)
		drives = append(drives, page.Drives...)
		if err != nil || !page.More {
			return drives, err
		}
	}
}
