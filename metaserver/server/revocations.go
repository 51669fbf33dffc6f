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

// prepareRevocation revokes the serial number of a call, if it can, and returns until when its
// tokens must be remembered.
func (s *Server) prepareRevocation(ctx context.Context, q *meta.RevokeCall) (until int64, err error) {
	h, err := s.host(q.Group)
	if err != nil || !q.Workload && !meta.IsSerial(q.Serial) || h.clusterVersion() < meta.ClusterV3 || h.isRestoring() {
		return min(q.Until, state.UntilRetired-1), err
	}
	if q.Workload {
		return state.UntilRetired, nil
	}
	_, err = s.inGroup(ctx, q.Group, &state.RevokeSerials{Drive: q.Drive, Last: q.Serial})
	return s.cfg.Clock.Now().Add(revokedIDLife).Unix(), err
}

func (s *Server) nextSerial(ctx context.Context, q *meta.GroupDriveCall) (*meta.SerialReply, error) {
	reply := new(meta.SerialReply)
	return reply, s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		if reply.Next, err = state.NextSerial(v, q.Drive); err == nil {
			reply.InUse, err = state.SerialsInUse(v, q.Drive)
		}
		return err
	})
}

// retireBearers covers the drive's snapshots, as revoke does.
func (s *Server) retireBearers(ctx context.Context, q *meta.RetireBearersCall) (*meta.Empty, error) {
	h, err := s.host(q.Group)
	if err != nil || h.clusterVersion() < meta.ClusterV3 { // no revocation is state.UntilRetired yet
		return &meta.Empty{}, err
	}
	readers, err := s.snapshotReaders(ctx, q.Group, q.Drive)
	if err != nil {
		return nil, err
	}
	var live []uint64
	for _, bearer := range q.Live {
		live = append(live, state.HashBearer(bearer))
	}
	for _, id := range append(readers, q.Drive) {
		if _, err := s.inGroup(ctx, q.Group, &state.RetireBearers{Drive: id, Listed: q.Listed, Live: live}); err != nil {
			return nil, err
		}
	}
	return &meta.Empty{}, nil
}
