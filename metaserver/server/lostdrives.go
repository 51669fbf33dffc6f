package server

import (
	"context"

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
