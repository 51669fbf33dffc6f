package server

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const callSkipDriveIDs = "SkipDriveIDs" // meta.Empty -> meta.Empty; leader of group 0

func (s *Server) skipDriveIDs(ctx context.Context, _ *meta.Empty) (*meta.Empty, error) {
	return s.repairDriveList(ctx, &state.SkipDriveIDs{})
}

func (s *Server) relistDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	d := state.Drive{ID: q.Drive, Name: q.Name, Group: q.Group, Created: s.cfg.Clock.Now().UnixNano()}
	return s.repairDriveList(ctx, &state.RelistDrive{Drive: d})
}

func (s *Server) repairDriveList(ctx context.Context, op state.Internal) (*meta.Empty, error) {
	h, err := s.hostAtV3(0, "repairs of the list of drives")
	if err == nil {
		_, err = h.submit(ctx, op)
	}
	return &meta.Empty{}, err
}

// countUnlisted counts the forgotten drives of a group. The view of group 0 may lag.
func countUnlisted(root, v kv.View, group uint32) (int, error) {
	last, err := state.LastDrive(root)
	if err != nil || state.CheckNotRestoring(root) != nil {
		return 0, err
	}
	all := sync.OnceValue(func() (drives []state.Drive) {
		drives, err = state.Drives(root)
		return drives
	})
	n, countErr := state.CountUnlisted(v, func(d state.DriveState) bool {
		same := func(listed state.Drive) bool { return listed.ID == d.ID && listed.Group == group }
		named, _ := state.FindDrive(root, d.Name) // a shortcut; a relisted drive may have another name
		return d.ID > last || same(named) || slices.ContainsFunc(all(), same)
	})
	return n, cmp.Or(err, countErr)
}

// unlistedReplicas returns the voters of the groups here that have drives, but are not in use.
func (s *Server) unlistedReplicas() map[uint32][]uint32 {
	voters := map[uint32][]uint32{}
	for _, h := range slices.Backward(s.replicas.all()) {
		if !s.isSpare(h.id) {
			break
		}
		if used, _ := h.hasDrives(); used { // it fails if the replica has stopped
			voters[h.id], _ = h.members()
		}
	}
	return voters
}

// unlistedGroup returns the highest such group here or in the last survey, or 0.
func (s *Server) unlistedGroup() (highest uint32) {
	groups := s.unlistedReplicas()
	if c := s.surveyed.Load(); c != nil {
		maps.Copy(groups, c.Unlisted)
	}
	for id := range groups {
		if s.isSpare(id) {
			highest = max(highest, id)
		}
	}
	return highest
}

// relistGroup puts the next group to use again where it is.
func (s *Server) relistGroup(ctx context.Context, view *meta.MapReply, voters []uint32) error {
	next, group := *view.Layout, uint32(view.Groups)+1
	next.Groups, next.BalancedFor = slices.Clone(next.Groups), nil
	if len(next.Groups) == view.Groups {
		next.Groups = append(next.Groups, meta.GroupPlacement{})
	}
	next.Groups[group-1].Servers = voters
	s.cfg.Log.Warn("group 0 has forgotten a drive group; using it again", "group", group)
	return s.commitLayout(ctx, view, next, group)
}
