package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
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

// layoutPause is the pause between two passes over the layout.
func (s *Server) layoutPause() time.Duration {
	if l := s.layout(); l != nil && len(l.BalancedFor) == 0 {
		return movePause
	}
	return maintenancePause
}

// layoutLoop repeats pass. Its steps fail during elections, so only lasting failures are logged.
func (s *Server) layoutLoop(pass func(context.Context) error) {
	const patience = 20 * time.Second
	for since := s.cfg.Clock.Now(); s.pause(s.ctx, s.layoutPause()) == nil; {
		err := pass(s.ctx)
		now := s.cfg.Clock.Now()
		if err == nil || s.ctx.Err() != nil {
			since = now
		} else if now.Sub(since) > patience {
			since = now
			s.cfg.Log.Warn("cannot place the drive groups; will retry", "err", err)
		}
	}
}

// followLayout takes one step for each group.
func (s *Server) followLayout(ctx context.Context) error {
	if s.layout() == nil {
		return nil
	}
	view, err := maintenanceCluster{s}.Map(ctx, true)
	if err != nil || view.Layout == nil {
		return err
	}
	if err := s.markPlaced(); err != nil {
		return err
	}
	progress := placementProgress{Revision: view.Layout.Revision}
	var all []error
	for group := uint32(1); group <= meta.MaxGroups && ctx.Err() == nil; group++ {
		placed, err := s.placeGroup(ctx, view, group)
		if err != nil {
			all = append(all, fmt.Errorf("group %d: %w", group, err))
		} else if placed {
			progress.Placed = append(progress.Placed, group)
		}
	}
	s.progress.Store(&progress)
	return errors.Join(all...)
}

func (s *Server) markPlaced() error {
	if s.placed.Load() {
		return nil
	}
	if err := s.markVersion(meta.ClusterV3); err != nil {
		return err
	}
	err := store.WriteFileAtomic(filepath.Join(s.cfg.Dir, placedName), []byte("the cluster decides which drive groups this server holds\n"))
	s.placed.Store(err == nil)
	return err
}

func (s *Server) placeGroup(ctx context.Context, view *meta.MapReply, group uint32) (placed bool, err error) {
	if awaitsAcceptance(s.cfg.Dir, group) {
		return false, s.resumeRecovered(ctx, group)
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	h, placement, inUse := s.replicas.get(group), view.Layout.Of(group), int(group) <= view.Groups
	wanted := slices.Contains(placement.Wanted(), s.cfg.ID)
	if h == nil {
		if wanted || slices.Contains(placement.Servers, s.cfg.ID) {
			err = s.createReplica(ctx, group, placement, inUse)
		}
		return false, err
	}
	voters, _ := h.members()
	switch _, leading := h.group.IsLeading(); {
	case !inUse && !slices.Equal(voters, placement.Servers):
		return false, s.deleteUnused(h)
	case h.group.Untouched() && (!wanted || !slices.Equal(voters, placement.Servers)):
		return false, s.deleteReplica(h) // the server started empty, and did not know the layout
	case leading:
		return s.changeMembers(ctx, h, view)
	case !wanted && !placement.Moving():
		return false, s.deleteMoved(ctx, h, placement)
	}
	return false, nil
}

// createReplica starts an empty replica. Only a group that is not in use yet is ever
// bootstrapped, so one that has lost all its replicas does not come back empty.
func (s *Server) createReplica(ctx context.Context, group uint32, placement meta.GroupPlacement, inUse bool) error {
	if s.reserve.Low() {
		return errs.E("", errs.NoSpace, "the disk is too full for another replica", nil)
	}
	var founders []consensus.Peer
	if !inUse {
		if founders = s.peersOf(placement.Servers); len(founders) < len(placement.Servers) {
			return errs.E("", errs.Again, "not all of its servers are known here", nil)
		}
	} else if !hasGroup(s.cfg.Dir, group) {
		var leader membersReply
		if err := s.callGroup(ctx, group, callMembers, &meta.GroupCall{Group: group}, &leader); err != nil {
			return err
		}
		if leader.HoldAge > 0 { // the backup may not know of this server yet
			s.holds.extend(groupDir(group), s.cfg.Clock.Now().Add(-leader.HoldAge))
		}
		if err := consensus.PrepareReplica(filepath.Join(s.cfg.Dir, groupDir(group)), leader.Term); err != nil {
			return err
		}
	}
	return s.startReplica(group, founders)
}

func (s *Server) startReplica(group uint32, founders []consensus.Peer) error {
	h, err := s.openReplica(group, founders)
	if err != nil {
		return err
	}
	if err := s.startTasks(h); err != nil {
		return errors.Join(err, h.shutDown())
	}
	s.replicas.add(h)
	s.cfg.Log.Info("started a replica", "group", group)
	return nil
}

// deleteUnused deletes a replica of a group that was never put to use.
func (s *Server) deleteUnused(h *host) error {
	if used, err := h.hasDrives(); err != nil {
		return err
	} else if used {
		return errs.E("", errs.Mismatch, "it has drives, but group 0 does not know it; group 0 may have been restored from an older copy", nil)
	}
	return s.deleteReplica(h)
}

// deleteMoved deletes a replica that has left its group. The layout alone is not
// trusted: the group's leader must confirm that the others have all that is here.
func (s *Server) deleteMoved(ctx context.Context, h *host, placement meta.GroupPlacement) error {
	own, err := h.group.Stats()
	if err != nil {
		return err
	}
	var leader membersReply
	if err := s.callGroup(ctx, h.id, callMembers, &meta.GroupCall{Group: h.id}, &leader); err != nil {
		return err
	}
	if !slices.Equal(leader.Voters, placement.Servers) || len(leader.Learners) > 0 {
		return errMembersChanging
	}
	if leader.Applied < own.Applied {
		return errs.E("", errs.Mismatch, "the replica here is no member, but is ahead of the leader; it is kept", nil)
	}
	return s.deleteReplica(h)
}

// deleteReplica renames the directory first, so that a crash leaves no half of a replica.
func (s *Server) deleteReplica(h *host) error {
	s.cfg.Log.Info("deleting a replica that this server no longer needs", "group", h.id)
	s.replicas.remove(h.id)
	deleted := filepath.Join(s.cfg.Dir, deletedName)
	closeErr := errors.Join(h.shutDown(), os.RemoveAll(deleted))
	if err := errors.Join(os.Rename(filepath.Join(s.cfg.Dir, groupDir(h.id)), deleted), disk.OS{}.SyncDir(s.cfg.Dir)); err != nil {
		return errors.Join(closeErr, err)
	}
	return errors.Join(closeErr, os.RemoveAll(deleted))
}
