package server

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (s *Server) setPacking(ctx context.Context, q *meta.PackingCall) (*meta.Empty, error) {
	if q.After < 0 {
		return nil, errs.E("", errs.Invalid, "the age for packing is negative", nil).WithHint("give a time such as 1h, or none")
	}
	h, err := s.hostAtV3(q.Group, "packed files")
	if err == nil {
		_, err = h.submit(ctx, &state.SetPacking{Drive: q.Drive, After: int64(q.After)})
	}
	return &meta.Empty{}, err
}
