package server

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Pauses of background maintenance. They affect how soon work is done, never
// correctness.
const (
	retryPause       = 100 * time.Millisecond
	maintenancePause = time.Second
	placements       = 1024 // placement groups of a new cluster
)

const (
	callTimeout   = 10 * time.Second
	statusTimeout = 2 * time.Second
	// freeGrace is how long a block outlives its last extent, so that readers
	// that hold an old map still find it.
	freeGrace = 30 * time.Second
)

// startMaintenance starts the background work of the server and its replicas.
func (s *Server) startMaintenance() error {
	for _, h := range s.replicas.all() {
		if err := s.startTasks(h); err != nil {
			return err
		}
	}
	s.background.Go(func() { maintenance.NewLiveness(s.root.newEnv()).Run(s.ctx) })
	s.background.Go(func() { maintenance.Announce(s.ctx, s.root.newEnv()) })
	s.placing.Go(func() { s.layoutLoop(s.followLayout) })
	s.background.Go(func() { s.layoutLoop((&balancer{s: s}).pass) })
	s.background.Go(s.watchRemoval)
	s.background.Go(s.watchFormation)
	s.registerHealthMetrics(s.cfg.Metrics)
	return nil
}

// startTasks starts the work of a group's leader. Each loop does something only while
// this server leads the group.
func (s *Server) startTasks(h *host) error {
	early := h.newEnv()
	early.Group, early.Cluster = newLeader{maintenanceGroup{h}}, previewedCluster{maintenanceCluster{s}}
	h.wg.Go(func() { h.watchLeadership(func() bool { return maintenance.MayServe(h.tasks, early) }) })
	if h.id != 0 {
		s.background.Go(func() { h.loops.Run(h.tasks) })
		s.whileLeading(h, "finishing merges", h.merger.finishAbandoned)
		s.whileLeading(h, "scheduling snapshots", (&scheduler{s: s, h: h}).pass)
		s.whileLeading(h, "freeing deleted drives", (&pruner{s: s, h: h}).pass)
		s.whileLeading(h, "freeing merged forks", func() error { return s.dropStubs(h) })
		s.whileLeading(h, "freeing deleted files", h.expireRetained)
		s.whileLeading(h, "measuring snapshots and forks", func() error { return h.usage.pass(h.tasks) })
		if err := s.startCompactor(h); err != nil {
			return err
		}
	}
	h.registerHealthMetrics(s.cfg.ID)
	s.background.Go(func() { s.watchFailure(h) })
	s.background.Go(func() { s.reportFloods(h) })
	s.background.Go(func() {
		ctx, m := h.tasks, newMaintainer(s, h)
		for s.pause(ctx, m.NextPause()) == nil {
			// A replica that was rebuilt learns the version from the log.
			if err := s.markVersion(h.clusterVersion()); err != nil {
				s.cfg.Log.Warn("cannot record the cluster version", "err", err)
			}
			var err error
			if h.isLeading() {
				err = errors.Join(s.raiseVersion(ctx, h), m.dropRemoved(ctx), m.pass(ctx))
			}
			h.env.Failures.Note(maintenance.Job{Name: "maintenance"}, h.clock.Mono(), err)
			if err != nil && ctx.Err() == nil {
				s.cfg.Log.Warn("background maintenance failed; will retry", "group", h.id, "err", err)
			}
		}
	})
	return nil
}

// whileLeading starts a loop that calls pass after each maintenancePause, if this server leads
// the group and no restore is in progress.
func (s *Server) whileLeading(h *host, name string, pass func() error) {
	s.background.Go(func() {
		for s.pause(h.tasks, maintenancePause) == nil {
			var err error
			if h.isLeading() && !h.isRestoring() {
				err = pass()
			}
			h.env.Failures.Note(maintenance.Job{Name: name}, h.clock.Mono(), err)
			if err != nil && h.tasks.Err() == nil && !errs.Is(err, errs.NotLeader) {
				s.cfg.Log.Warn("background maintenance failed; will retry", "group", h.id, "err", err)
			}
		}
	})
}

// pause waits, or tells that ctx ended.
func (s *Server) pause(ctx context.Context, d time.Duration) error {
	t := s.cfg.Clock.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// maintainer does the periodic work of a group's leader, and changes the cluster's servers.
type maintainer struct {
	*maintenance.Worker
	s        *Server
	h        *host
	repairer *maintenance.Repairer
	deleter  *maintenance.Deleter

	inited map[meta.DriveID]bool // drives whose root is known to exist in their group
	passes uint64
}

func newMaintainer(s *Server, h *host) *maintainer {
	w := h.newWorker()
	return &maintainer{
		Worker: w, s: s, h: h, inited: map[meta.DriveID]bool{},
		repairer: maintenance.NewRepairer(w), deleter: maintenance.NewDeleter(w),
	}
}

func (m *maintainer) pass(ctx context.Context) error {
	if m.h.id == 0 {
		return m.maintainCluster(ctx)
	}
	garbage, err := m.deleter.Next() // before the map is fetched
	if err != nil {
		return err
	}
	if err := m.endOutlived(ctx); err != nil {
		return err
	}
	if err := m.BeginPass(ctx, !garbage.Empty()); err != nil {
		return err
	}
	return errors.Join(m.confineBlocks(ctx), m.repairer.Repair(ctx), m.deleter.Delete(ctx, garbage), m.measure(ctx))
}

// maintainCluster gives a new cluster its record, and completes creations and
// deletions of drives that a crash interrupted.
func (m *maintainer) maintainCluster(ctx context.Context) error {
	v, err := m.h.group.View()
	if err != nil {
		return err
	}
	current, formed, err := state.ReadMap(v)
	drives, err2 := state.Drives(v)
	v.Release()
	if err = errors.Join(err, err2); err != nil {
		return err
	}
	// A new cluster gets its formation first, so that no chunk server joins without it.
	if err := m.s.adoptFormation(ctx, formed); err != nil {
		return err
	}
	if !formed {
		p := m.s.cfg.Policy
		_, err := m.h.submit(ctx, &state.InitCluster{Cluster: state.Cluster{
			ID: m.s.cfg.Cluster, Copies: uint32(p.Copies), Quorum: uint32(p.Quorum), MinCopies: uint32(p.MinCopies),
			Groups: m.s.cfg.Groups, PGs: placements,
		}})
		return err
	}
	all := []error{m.addGroups(ctx, current.Cluster.Groups), m.pruneEpochs(ctx)}
	silent := map[uint32]bool{} // groups; each of their drives would cost another timeout
	for _, d := range drives {
		if silent[d.Group] {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		if d.Deleting {
			err := m.s.finishDelete(ctx, d, false)
			if !errs.Is(err, errs.Busy) { // whoever asked has taken the mark off, or will
				all = append(all, err)
			}
		} else if !m.inited[d.ID] {
			if err = m.s.initDriveIn(ctx, driveInfo(d)); err == nil {
				m.inited[d.ID] = true
			}
			all = append(all, err)
		}
		silent[d.Group] = ctx.Err() != nil
		cancel()
	}
	return errors.Join(all...)
}

// NewClusterID makes the id of a new cluster.
func NewClusterID() (id [16]byte, err error) {
	if _, err = rand.Read(id[:]); err != nil {
		err = errs.E("cluster.id", errs.IO, "no randomness", err)
	}
	return id, err
}
