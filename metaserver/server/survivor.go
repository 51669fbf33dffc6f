package server

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// recoveryService answers `cluster recover`, which runs while groups have no leader, and the
// calls that repair the cluster after a group went back.
type recoveryService struct {
	cfg      *Config
	dir      *dataDir
	replicas *replicaSet
	router   *router
	started  time.Time
}

// namedDrives bounds the names of each group in meta.SurvivorReply.
const namedDrives = 8

func (s *recoveryService) describe(ctx context.Context, q *meta.SurvivorCall) (*meta.SurvivorReply, error) {
	r := &meta.SurvivorReply{
		Server: meta.ServerInfo{ID: chunk.ServerID(s.cfg.ID), Address: s.cfg.Addr}, Started: s.started.UnixNano(),
		Formation: s.cfg.Mux.Incarnation(), Replicas: map[uint32]meta.Replica{}, Drives: map[uint32][]string{},
	}
	for group := range uint32(meta.MaxGroups + 1) {
		var err error
		if h := s.replicas.get(group); h != nil {
			r.Replicas[group], err = s.replica(ctx, h)
		} else if awaitsAcceptance(s.cfg.Dir, group) { // without voters, so that it is recovered again
			err = recovery{*s.cfg, s.dir.reserve}.with(group, func(closed *consensus.Survivor) error {
				replica := meta.Replica{Term: closed.Term, Index: closed.Index}
				err := closed.Preview(func(v kv.View) error { return describeState(&replica, v) })
				r.Replicas[group] = replica
				return err
			})
		}
		if err != nil {
			return nil, err
		}
	}
	if r.Replicas[0].Empty {
		return r, nil
	}
	return r, s.replicas.root.group.Preview(func(v kv.View) (err error) { return s.describeCluster(r, v, q.AllDrivesOf) })
}

func (s *recoveryService) describeCluster(r *meta.SurvivorReply, root kv.View, allDrivesOf []uint32) (err error) {
	if r.Map, err = s.replicas.mapFrom(root); err != nil {
		return err
	}
	if r.Map.ClusterVersion, err = state.ClusterVersion(root); err != nil {
		return err
	}
	if r.LastDrive, err = state.LastDrive(root); err != nil {
		return err
	}
	drives, err := state.Drives(root)
	for _, d := range drives {
		if slices.Contains(allDrivesOf, d.Group) || !meta.IsHiddenDrive(d.Name) && len(r.Drives[d.Group]) <= namedDrives {
			r.Drives[d.Group] = append(r.Drives[d.Group], d.Name)
		}
	}
	for group, names := range r.Drives {
		if len(names) > namedDrives && !slices.Contains(allDrivesOf, group) {
			names[namedDrives] = "..."
		}
	}
	return err
}

func (s *recoveryService) replica(ctx context.Context, h *host) (r meta.Replica, err error) {
	if _, r.Leading = h.group.IsLeading(); r.Leading { // it may not have noticed the loss yet
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		r.Leading = h.confirm(ctx) == nil
	}
	r.Empty = true
	for _, m := range h.group.Members() {
		r.Members = append(r.Members, m.ID)
		if m.Voter {
			r.Voters = append(r.Voters, meta.ServerInfo{ID: chunk.ServerID(m.ID), Address: m.Addr})
		}
		if m.Voter && m.ID == s.cfg.ID {
			r.Empty = consensus.StartedEmpty(filepath.Join(s.cfg.Dir, groupDir(h.id)))
		}
	}
	if r.Term, r.Index, r.Appended, err = h.group.LogEnd(); err != nil {
		return r, err
	}
	err = h.group.Preview(func(v kv.View) error { return describeState(&r, v) })
	return r, err
}

func describeState(r *meta.Replica, v kv.View) error {
	l, err := state.ReadLineage(v)
	r.Epoch = l.Rollback.Epoch
	for _, run := range l.Runs {
		r.Runs = append(r.Runs, run.ID)
	}
	if err != nil {
		return err
	}
	if r.Version, err = state.ClusterVersion(v); err != nil {
		return err
	}
	logs, err := state.WriteLogs(v)
	r.WriteLogs = map[meta.SessionID]string{}
	for _, log := range logs {
		if err == nil && log.IsOpenForMount() && !log.Ended {
			r.WriteLogs[log.Session], err = state.DescribeMount(v, log.Session)
		}
	}
	return err
}

func (s *recoveryService) recover(ctx context.Context, q *meta.RecoverCall) (*meta.Empty, error) {
	if s.cfg.Recoveries == nil {
		return nil, errs.E("", errs.Unsupported, "this server cannot restart itself", nil)
	}
	context.AfterFunc(ctx, func() { // once the reply has been sent
		select {
		case s.cfg.Recoveries <- q:
		default:
		}
	})
	return &meta.Empty{}, nil
}

func (s *recoveryService) acceptRollback(ctx context.Context, q *meta.GroupCall) (*meta.AcceptRollbackReply, error) {
	rollback, err := read(s.replicas.confirmed(ctx, q.Group), state.Rollback)
	if err != nil || !rollback.Pending() {
		return &meta.AcceptRollbackReply{}, err
	}
	if err := s.router.callGroup(ctx, 0, callSkipDriveIDs, &meta.Empty{}, &meta.Empty{}); err != nil { // it may have gone back too
		return nil, err
	}
	_, err = s.replicas.inGroup(ctx, q.Group, new(rollback.Accepting(rollback.Witnessed)))
	return &meta.AcceptRollbackReply{Accepted: true}, err
}

const callSkipDriveIDs = "SkipDriveIDs" // meta.Empty -> meta.Empty; leader of group 0

func (s *recoveryService) skipDriveIDs(ctx context.Context, _ *meta.Empty) (*meta.Empty, error) {
	return s.replicas.inGroup(ctx, 0, &state.SkipDriveIDs{})
}

func (s *recoveryService) relistDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	d := state.Drive{ID: q.Drive, Name: q.Name, Group: q.Group, Created: s.cfg.Clock.Now().UnixNano()}
	return s.replicas.inGroup(ctx, 0, &state.RelistDrive{Drive: d})
}
