package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layout"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// Each server follows the layout by itself: it starts and deletes its replicas, and
// changes the members of the groups that it leads. See DESIGN.md, "Placement of groups".

const (
	// placedName exists in the directory of a server that holds only some of the groups.
	placedName = "PLACED"
	// deletedName is the directory of a replica that is being deleted.
	deletedName = "replica.deleted"
	// movePause is the pause between steps while replicas are moving.
	movePause = 200 * time.Millisecond
)

// placementProgress is the result of a server's last pass over the layout.
type placementProgress struct {
	Revision uint64
	Placed   []uint32 // the groups that it leads and whose members are as wanted
}

// placer makes this server's replicas, and the members of the groups that it leads, follow the layout.
type placer struct {
	cfg          *Config
	dir          *dataDir
	replicas     *replicaSet
	router       *router
	holds        *holds
	startReplica func(group uint32, founders []consensus.Peer) error

	progress atomic.Pointer[placementProgress]
}

// followLayout takes one step for each group.
func (p *placer) followLayout(ctx context.Context) error {
	if p.replicas.layout() == nil {
		return nil
	}
	view, err := p.router.freshMap(ctx)
	if err != nil || view.Layout == nil {
		return err
	}
	if err := p.dir.markPlaced(); err != nil {
		return err
	}
	progress := placementProgress{Revision: view.Layout.Revision}
	var all []error
	for group := uint32(1); group <= meta.MaxGroups && ctx.Err() == nil; group++ {
		placed, err := p.placeGroup(ctx, view, group)
		if err != nil {
			all = append(all, fmt.Errorf("group %d: %w", group, err))
		} else if placed {
			progress.Placed = append(progress.Placed, group)
		}
	}
	p.progress.Store(&progress)
	return errors.Join(all...)
}

func (p *placer) placeGroup(ctx context.Context, view *meta.MapReply, group uint32) (placed bool, err error) {
	if awaitsAcceptance(p.cfg.Dir, group) {
		return false, p.resumeRecovered(ctx, group)
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	h, placement, inUse := p.replicas.get(group), view.Layout.Of(group), int(group) <= view.Groups
	wanted := slices.Contains(placement.Wanted(), p.cfg.ID)
	if h == nil {
		if wanted || slices.Contains(placement.Servers, p.cfg.ID) {
			err = p.createReplica(ctx, group, placement, inUse)
		}
		return false, err
	}
	voters, _ := h.members()
	switch _, leading := h.group.IsLeading(); {
	case !inUse && !slices.Equal(voters, placement.Servers):
		return false, p.deleteUnused(h)
	case h.group.Untouched() && (!wanted || !slices.Equal(voters, placement.Servers)):
		return false, p.deleteReplica(h) // the server started empty, and did not know the layout
	case leading:
		return p.changeMembers(ctx, h, view)
	case !wanted && !placement.Moving():
		return false, p.deleteMoved(ctx, h, placement)
	}
	return false, nil
}

// createReplica starts an empty replica. Only a group that is not in use yet is ever
// bootstrapped, so one that has lost all its replicas does not come back empty.
func (p *placer) createReplica(ctx context.Context, group uint32, placement meta.GroupPlacement, inUse bool) error {
	if p.dir.reserve.Low() {
		return errs.E("", errs.NoSpace, "the disk is too full for another replica", nil)
	}
	var founders []consensus.Peer
	if !inUse {
		if founders = p.replicas.peersOf(placement.Servers); len(founders) < len(placement.Servers) {
			return errs.E("", errs.Again, "not all of its servers are known here", nil)
		}
	} else if !hasGroup(p.cfg.Dir, group) {
		leader, err := p.router.members(ctx, group)
		if err != nil {
			return err
		}
		if leader.HoldAge > 0 { // the backup may not know of this server yet
			p.holds.extend(groupDir(group), p.cfg.Clock.Now().Add(-leader.HoldAge))
		}
		if err := consensus.PrepareReplica(filepath.Join(p.cfg.Dir, groupDir(group)), leader.Term); err != nil {
			return err
		}
	}
	return p.startReplica(group, founders)
}

// deleteUnused deletes a replica of a group that was never put to use.
func (p *placer) deleteUnused(h *host) error {
	if used, err := h.hasDrives(); err != nil {
		return err
	} else if used {
		return errs.E("", errs.Mismatch, "it has drives, but group 0 does not know it; group 0 may have been restored from an older copy", nil)
	}
	return p.deleteReplica(h)
}

// deleteMoved deletes a replica that has left its group. The layout alone is not
// trusted: the group's leader must confirm that the others have all that is here.
func (p *placer) deleteMoved(ctx context.Context, h *host, placement meta.GroupPlacement) error {
	own, err := h.group.Stats()
	if err != nil {
		return err
	}
	leader, err := p.router.members(ctx, h.id)
	if err != nil {
		return err
	}
	if !slices.Equal(leader.Voters, placement.Servers) || len(leader.Learners) > 0 {
		return errMembersChanging
	}
	if leader.Applied < own.Applied {
		return errs.E("", errs.Mismatch, "the replica here is no member, but is ahead of the leader; it is kept", nil)
	}
	return p.deleteReplica(h)
}

// deleteReplica renames the directory first, so that a crash leaves no half of a replica.
func (p *placer) deleteReplica(h *host) error {
	p.cfg.Log.Info("deleting a replica that this server no longer needs", "group", h.id)
	p.replicas.remove(h.id)
	deleted := filepath.Join(p.cfg.Dir, deletedName)
	closeErr := errors.Join(h.shutDown(), os.RemoveAll(deleted))
	if err := errors.Join(os.Rename(filepath.Join(p.cfg.Dir, groupDir(h.id)), deleted), disk.OS{}.SyncDir(p.cfg.Dir)); err != nil {
		return errors.Join(closeErr, err)
	}
	return errors.Join(closeErr, os.RemoveAll(deleted))
}

const callReplicas = "Replicas" // meta.Empty -> replicasReply; any server

// replicasReply is what the leader of group 0 needs to know of a server to place groups.
type replicasReply struct {
	placementProgress
	Server layout.Server
	Leads  map[uint32]uint64 // the bytes of each drive group that it leads

	Unlisted map[uint32][]uint32 `json:",omitempty"` // see layout.Cluster
}

func (p *placer) reportReplicas(context.Context, *meta.Empty) (*replicasReply, error) {
	r := &replicasReply{
		placementProgress: *p.progress.Load(), // before the replicas, which must not be older
		Server:            layout.Server{ID: p.cfg.ID, Zone: p.cfg.Zone, Rack: p.cfg.Rack, Host: p.cfg.Host, LowSpace: p.dir.reserve.Low()},
		Leads:             map[uint32]uint64{},
		Unlisted:          p.replicas.unlistedReplicas(),
	}
	for _, h := range p.replicas.all()[1:] {
		r.Server.Holds = append(r.Server.Holds, h.id)
		if !h.isLeading() {
			continue
		}
		if stats, err := h.group.Stats(); err == nil {
			r.Leads[h.id] = uint64(stats.StoreBytes)
		}
	}
	return r, nil
}

const callMembers = "Members" // meta.GroupCall -> membersReply; leader of the group

var errMembersChanging = errs.E("", errs.Again, "the members of a group are changing", nil)

// membersReply has the committed members of a group.
type membersReply struct {
	Voters, Learners []uint32
	Term             uint64        // confirmed by a majority
	Applied          uint64        // index
	HoldAge          time.Duration // of the oldest running backup or check

	Version meta.ClusterVersion `json:",omitempty"`
}

func (p *placer) committedMembers(ctx context.Context, q *meta.GroupCall) (*membersReply, error) {
	h, err := p.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	now := p.cfg.Clock.Now()
	reply := &membersReply{Term: h.group.CurrentTerm(), HoldAge: now.Sub(p.holds.horizon(now)), Version: h.clusterVersion()}
	reply.Voters, reply.Learners = h.members()
	if !h.group.MembersCommitted() {
		return nil, errMembersChanging
	}
	if err := h.confirmTerm(ctx, reply.Term); err != nil {
		return nil, err
	}
	stats, err := h.group.Stats()
	reply.Applied = stats.Applied
	return reply, err
}

// changeMembers takes a step towards the wanted members of a group that this server
// leads, and reports whether there is none left. It adds before it removes.
func (p *placer) changeMembers(ctx context.Context, h *host, view *meta.MapReply) (done bool, err error) {
	wanted := view.Layout.Of(h.id).Wanted()
	voters, learners := h.members()
	unwanted := func(id uint32) bool { return !slices.Contains(wanted, id) }
	if i := slices.IndexFunc(learners, unwanted); i >= 0 {
		return false, h.group.RemoveServer(ctx, learners[i])
	}
	missing := slices.DeleteFunc(slices.Clone(wanted), func(id uint32) bool { return slices.Contains(voters, id) })
	for _, peer := range p.replicas.peersOf(missing) {
		ctx, cancel := context.WithTimeout(h.tasks, statusTimeout) // one that hangs must not hold up the next
		_, joinErr := h.group.Join(ctx, peer)
		cancel()
		err = errors.Join(err, joinErr)
	}
	if len(missing) > 0 {
		return false, err
	}
	// Only a removal leaves too few replicas. After a recovery, group 0 lacks servers that will join again.
	removed := func(id uint32) bool {
		return view.StateOf(meta.ServerRef{Role: meta.MetaServer, ID: id}) == meta.ServerRemoved
	}
	if len(wanted) < len(voters) && len(voters) <= int(view.Layout.Replicas) && !slices.ContainsFunc(voters, removed) {
		return false, nil
	}
	// A follower goes before the leader, whose successor is then one that stays. One
	// that is down goes first, since the others may be needed for a majority.
	followers := slices.DeleteFunc(h.group.Health().Followers, func(f consensus.FollowerHealth) bool { return !unwanted(f.ID) })
	if len(followers) > 0 {
		down := slices.IndexFunc(followers, func(f consensus.FollowerHealth) bool { return !f.Reachable })
		return false, h.group.Remove(ctx, followers[max(down, 0)].ID)
	}
	if unwanted(p.cfg.ID) {
		return false, h.group.Remove(ctx, p.cfg.ID)
	}
	if version := p.replicas.clusterVersion(); h.clusterVersion() < version { // a new group
		_, err = h.submit(ctx, &state.RaiseVersion{Version: version})
	}
	return len(voters) == len(wanted) && h.group.MembersCommitted(), err
}
