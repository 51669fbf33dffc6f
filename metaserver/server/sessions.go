package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// sessionService ends sessions, and revokes and checks their tokens.
type sessionService struct {
	replicas  *replicaSet
	snapshots *snapshotService
	clock     clock.Clock
}

func (s *sessionService) end(ctx context.Context, q *meta.EndSessionCall) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	return &meta.Empty{}, h.endSession(ctx, q.Session)
}

// maxLabels bounds the bytes of labels that a call may put into the log.
const maxLabels = 64 << 10

// revoke refuses tokens from now on, then ends the sessions that have them: in
// this order none can open in between. It covers the drive's snapshots too.
func (s *sessionService) revoke(ctx context.Context, q *meta.RevokeCall) (*meta.RevokeReply, error) {
	size := 0
	for name, value := range q.Tokens.Labels {
		size += len(name) + len(value)
	}
	if size > maxLabels {
		return nil, errs.E("token.revoke", errs.TooBig, fmt.Sprintf("%d bytes of labels, the limit is %d", size, maxLabels), nil)
	}
	until, err := s.prepareRevocation(ctx, q)
	if err != nil {
		return nil, err
	}
	if _, err := s.replicas.inGroup(ctx, q.Group, &state.Revoke{Drive: q.Drive, Tokens: q.Tokens, Until: until}); err != nil {
		return nil, err
	}
	list, err := read(s.replicas.confirmed(ctx, q.Group), func(v kv.View) ([]meta.SessionID, error) { return state.Bearers(v, q.Drive, &q.Tokens) })
	for _, id := range list {
		_, ended := s.end(ctx, &meta.EndSessionCall{Group: q.Group, Session: id})
		err = errors.Join(err, ended)
	}
	if h := s.replicas.get(q.Group); h != nil && err == nil { // the sessions may have left with their drive
		err = h.view(func(v kv.View) error { return state.CheckResident(v, q.Drive) })
	}
	if err != nil {
		return nil, err
	}
	if h := s.replicas.get(q.Group); h != nil {
		_ = h.awaitRecovery(q.Drive) // if it takes longer, the next session waits for it
	}
	reply := &meta.RevokeReply{Sessions: len(list)}
	readers, err := s.snapshots.readers(ctx, q.Group, q.Drive)
	for _, id := range readers {
		more, err := s.revoke(ctx, &meta.RevokeCall{Group: q.Group, Drive: id, Tokens: q.Tokens, Until: q.Until, Serial: q.Serial, Workload: q.Workload})
		if err == nil {
			reply.Sessions += more.Sessions
		} else if !errs.Is(err, errs.NotExist) {
			return nil, err
		}
	}
	return reply, err
}

// revokedIDLife is how long the ID of a token with a serial number stays revoked too. That stops
// a released holder from taking its volume again under the same ID.
const revokedIDLife = 30 * 24 * time.Hour

// prepareRevocation revokes the serial number of a call, if it can, and returns until when its
// tokens must be remembered.
func (s *sessionService) prepareRevocation(ctx context.Context, q *meta.RevokeCall) (until int64, err error) {
	h, err := s.replicas.host(q.Group)
	if err != nil || !q.Workload && !meta.IsSerial(q.Serial) || h.clusterVersion() < meta.GateBearerRevocation || h.isRestoring() {
		return min(q.Until, state.UntilRetired-1), err
	}
	if q.Workload {
		return state.UntilRetired, nil
	}
	_, err = s.replicas.inGroup(ctx, q.Group, &state.RevokeSerials{Drive: q.Drive, Last: q.Serial})
	return s.clock.Now().Add(revokedIDLife).Unix(), err
}

func (s *sessionService) nextSerial(ctx context.Context, q *meta.GroupDriveCall) (*meta.SerialReply, error) {
	reply := new(meta.SerialReply)
	return reply, s.replicas.confirmed(ctx, q.Group)(func(v kv.View) (err error) {
		if reply.Next, err = state.NextSerial(v, q.Drive); err == nil {
			reply.InUse, err = state.SerialsInUse(v, q.Drive)
		}
		return err
	})
}

// retireBearers covers the drive's snapshots, as revoke does.
func (s *sessionService) retireBearers(ctx context.Context, q *meta.RetireBearersCall) (*meta.Empty, error) {
	h, err := s.replicas.host(q.Group)
	if err != nil || h.clusterVersion() < meta.GateBearerRevocation { // no revocation is state.UntilRetired yet
		return &meta.Empty{}, err
	}
	readers, err := s.snapshots.readers(ctx, q.Group, q.Drive)
	if err != nil {
		return nil, err
	}
	var live []uint64
	for _, bearer := range q.Live {
		live = append(live, state.HashBearer(bearer))
	}
	for _, id := range append(readers, q.Drive) {
		if _, err := s.replicas.inGroup(ctx, q.Group, &state.RetireBearers{Drive: id, Listed: q.Listed, Live: live}); err != nil {
			return nil, err
		}
	}
	return &meta.Empty{}, nil
}

func (s *sessionService) carryTokens(ctx context.Context, q *meta.GroupCall) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, q.Group, &state.CarryTokens{})
}

// checkTokenName needs only the token, and not the cluster key.
func (s *sessionService) checkTokenName(ctx context.Context, q *meta.TokenNameCall) (*meta.TokenNameReply, error) {
	claims, _, err := s.replicas.root.guard.verify(q.Token, s.clock.Now())
	if err != nil {
		return nil, err
	}
	reply := new(meta.TokenNameReply)
	return reply, s.replicas.leading(ctx, cmp.Or(q.Group, claims.Group), func(h *host, v kv.View) error {
		if _, err := h.guard.checkToken(&meta.Capability{Drive: claims.Drive, Path: claims.Path, Mode: meta.ReadOnly, Token: []byte(q.Token)}); err != nil {
			return err
		}
		_, _, err := state.ForkMerge(v, claims.Drive) // which fails unless the drive has a parent
		reply.IsFork = err == nil
		return state.CheckTokenName(v, claims.Drive, q.Name, q.Exact)
	})
}
