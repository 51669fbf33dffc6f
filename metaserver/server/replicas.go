package server

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// replicaSet has the replicas that a server runs, and answers from them without asking other servers.
type replicaSet struct {
	cfg  *Config
	dir  *dataDir
	root *host // of group 0; set once, before the server serves

	mu      sync.RWMutex     // guards byGroup; leaf
	byGroup map[uint32]*host // with root
}

// get returns nil if the server has no replica of the group.
func (r *replicaSet) get(group uint32) *host {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.byGroup[group]
}

// all returns the replicas in the order of their groups.
func (r *replicaSet) all() (list []*host) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for _, group := range slices.Sorted(maps.Keys(r.byGroup)) {
		list = append(list, r.byGroup[group])
	}
	return list
}

func (r *replicaSet) add(h *host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byGroup[h.id] = h
}

func (r *replicaSet) remove(group uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byGroup, group)
}

// host returns the replica of a group. Without one, the server answers like a follower,
// which clients of every release understand, and names a server that knows more.
func (r *replicaSet) host(group uint32) (*host, error) {
	if h := r.get(group); h != nil {
		return h, nil
	}
	elsewhere := errs.E("group", errs.NotLeader, fmt.Sprintf("group %d is not on server %d", group, r.cfg.ID), nil)
	l := r.layout()
	if holders := r.peersOf(l.Of(group).Servers); len(holders) > 0 {
		return nil, elsewhere.WithHint(holders[rand.IntN(len(holders))].Addr)
	}
	if !r.root.isLeading() && group <= meta.MaxGroups {
		_, leader := r.root.group.Leader() // its layout may be newer
		return nil, elsewhere.WithHint(leader)
	}
	last := int(r.cfg.Groups)
	if l != nil {
		last = len(l.Groups)
	}
	if int(group) <= last {
		return nil, elsewhere
	}
	return nil, errs.E("group", errs.Invalid, fmt.Sprintf("no group %d; there are 0 to %d", group, last), nil)
}

// led returns the replica of a group that this server believes it leads, or an error that names the leader.
func (r *replicaSet) led(group uint32) (*host, error) {
	h, err := r.host(group)
	if err == nil && !h.isLeading() {
		return nil, h.leadingError()
	}
	return h, err
}

// leadingHost returns the replica of a group after confirming that it leads.
func (r *replicaSet) leadingHost(ctx context.Context, group uint32) (*host, error) {
	h, err := r.led(group)
	if err != nil {
		return nil, err
	}
	return h, h.confirm(ctx)
}

// leading gives a view of a group's state that is linearizable, or an error
// that names the leader.
func (r *replicaSet) leading(ctx context.Context, group uint32, fn func(*host, kv.View) error) error {
	h, err := r.leadingHost(ctx, group)
	if err != nil {
		return err
	}
	return h.view(func(v kv.View) error { return fn(h, v) })
}

// confirmed is leading as a viewer.
func (r *replicaSet) confirmed(ctx context.Context, group uint32) viewer {
	return func(fn func(kv.View) error) error {
		return r.leading(ctx, group, func(_ *host, v kv.View) error { return fn(v) })
	}
}

// flushed views a state that has all changes which have returned on the mounts of the versions.
func (r *replicaSet) flushed(ctx context.Context, group uint32, versions ...meta.Version) viewer {
	return func(fn func(kv.View) error) error {
		h, err := r.familyHost(group)
		for _, version := range versions {
			if err == nil && version.Drive != 0 && version.Snapshot == "" {
				_, err = h.submit(ctx, &state.FlushDrive{Drive: version.Drive})
			}
		}
		if err != nil {
			return err
		}
		return r.confirmed(ctx, group)(fn)
	}
}

// inGroup proposes an operation to a group that this server leads.
func (r *replicaSet) inGroup(ctx context.Context, group uint32, op state.Internal) (*meta.Empty, error) {
	h, err := r.led(group)
	if err == nil {
		_, err = h.submit(ctx, op)
	}
	return &meta.Empty{}, err
}

// familyHost returns a group that this server leads, if its version has snapshots.
func (r *replicaSet) familyHost(group uint32) (*host, error) {
	h, err := r.led(group)
	if err == nil && h.clusterVersion() < meta.GateForks {
		return nil, errOldCluster("snapshots and forks need", meta.GateForks)
	}
	return h, err
}

// clusterVersion returns a version that every group in use has.
func (r *replicaSet) clusterVersion() meta.ClusterVersion {
	if r.dir.placed.Load() {
		return max(meta.GateGroupLayout, r.root.clusterVersion()) // see lowestPlacedVersion
	}
	version := meta.MaxClusterVersion
	for _, h := range r.all() {
		// A group that is being added starts at the first version, and has no drives yet.
		if v := h.clusterVersion(); v < version && !r.isSpare(h.id) {
			version = v
		}
	}
	return version
}

// unlistedReplicas returns the voters of the groups here that have drives, but are not in use.
func (r *replicaSet) unlistedReplicas() map[uint32][]uint32 {
	voters := map[uint32][]uint32{}
	for _, h := range slices.Backward(r.all()) {
		if !r.isSpare(h.id) {
			break
		}
		if used, _ := h.hasDrives(); used { // it fails if the replica has stopped
			voters[h.id], _ = h.members()
		}
	}
	return voters
}
