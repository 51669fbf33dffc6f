package server

import (
	"context"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// revokedIDLife is how long the ID of a token with a serial number stays revoked too. That stops
// a released holder from taking its volume again under the same ID.
const revokedIDLife = 30 * 24 * time.Hour

// revokeSerials revokes the serial number of a call, if it can, and returns until when its ID
// must be remembered.
func (s *Server) revokeSerials(ctx context.Context, q *meta.RevokeCall) (until int64, err error) {
	h, err := s.host(q.Group)
	if err != nil || !meta.IsSerial(q.Serial) || h.clusterVersion() < meta.ClusterV3 || h.isRestoring() {
		return q.Until, err
	}
	_, err = s.inGroup(ctx, q.Group, &state.RevokeSerials{Drive: q.Drive, Last: q.Serial})
	return s.cfg.Clock.Now().Add(revokedIDLife).Unix(), err
}

func (s *Server) nextSerial(ctx context.Context, q *meta.GroupDriveCall) (*meta.SerialReply, error) {
	reply := new(meta.SerialReply)
	return reply, s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		reply.Next, err = state.NextSerial(v, q.Drive)
		return err
	})
}
