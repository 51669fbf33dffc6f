package server

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/maintenance"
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

// background has the goroutines that end with the server, and their clock.
type background struct {
	sync.WaitGroup
	ctx   context.Context
	clock clock.Clock
}

// pause waits, or tells that ctx ended.
func (b *background) pause(ctx context.Context, d time.Duration) error {
	return b.pauseUntil(ctx, d, nil)
}

// untilTick is the pause of a loop with this period.
func (b *background) untilTick(period time.Duration) time.Duration {
	return clock.UntilTick(b.clock.Now(), period)
}

// pauseUntil is pause, which a signal on wake ends early.
func (b *background) pauseUntil(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	t := b.clock.NewTimer(d)
	defer t.Stop()
	select {
	case <-wake:
		return nil
	case <-t.C():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-b.ctx.Done():
		return b.ctx.Err()
	}
}

// startMaintenance starts the background work of the server and its replicas.
func (s *Server) startMaintenance() error {
	for _, h := range s.replicas.all() {
		if err := s.startTasks(h); err != nil {
			return err
		}
	}
	s.background.Go(func() { maintenance.NewLiveness(s.replicas.root.newEnv()).Run(s.background.ctx) })
	s.background.Go(func() { maintenance.Announce(s.background.ctx, s.replicas.root.newEnv()) })
	s.placing.Go(func() { s.layoutLoop(s.placer.followLayout) })
	s.background.Go(func() { s.layoutLoop(s.balancer.pass) })
	s.background.Go(s.metaMembers.watchRemoval)
	s.background.Go(s.incarnation.watch)
	s.status.registerHealthMetrics(s.cfg.Metrics)
	return nil
}

// startTasks starts the work of a group's leader. Each loop does something only while
// this server leads the group.
func (s *Server) startTasks(h *host) error {
	early := h.newEnv()
	early.Group, early.Cluster = newLeader{maintenanceGroup{h}}, previewedCluster{s.maintenanceCluster()}
	h.wg.Go(func() {
		h.watchLeadership(func() bool { return maintenance.MayServe(h.tasks, early) }, s.router.askPredecessor)
	})
	m := newMaintainer(h)
	pass := m.pass
	if h.id == 0 {
		pass = s.newClusterMaintainer().pass
	} else {
		scheduler := &scheduler{group: h, background: s.background, failures: h.env.Failures, log: h.log.With("group", h.id)}
		pruner := &pruner{group: h, background: s.background}
		s.background.Go(func() { h.loops.Run(h.tasks) })
		s.whileLeading(h, "finishing merges", h.merger.finishAbandoned)
		s.whileLeading(h, "finishing moves", func() error { return s.moves.finishAbandoned(h) })
		s.whileLeading(h, "scheduling snapshots", scheduler.pass)
		expirer := &historyExpirer{h: h, spared: worthCutting, fullDisks: func() fullDisks {
			full := *cmp.Or(m.nearlyFull.Load(), &fullDisks{})
			full.metadata = s.dir.reserve.NearlyLow()
			return full
		}}
		s.whileLeading(h, "expiring history", expirer.pass)
		s.whileLeading(h, "freeing deleted drives", pruner.pass)
		s.whileLeadingOn(h, h.forked, "flattening chains of forks", (&flattener{group: h, background: s.background}).pass)
		s.whileLeading(h, "freeing merged forks", pruner.dropStubs)
		s.whileLeading(h, "freeing deleted files", pruner.expireRetained)
		s.whileLeading(h, "measuring snapshots and forks", func() error { return h.usage.pass(h.tasks) })
		if err := s.startCompactor(h); err != nil {
			return err
		}
	}
	h.registerHealthMetrics(s.cfg.ID)
	s.background.Go(func() { s.watchFailure(h) })
	s.background.Go(func() { s.floods.report(h) })
	s.background.Go(func() {
		ctx := h.tasks
		for s.background.pause(ctx, s.background.untilTick(m.NextPause())) == nil {
			// A replica that was rebuilt learns the version from the log.
			if err := s.dir.markVersion(h.clusterVersion()); err != nil {
				s.cfg.Log.Warn("cannot record the cluster version", "err", err)
			}
			var err error
			if h.isLeading() {
				err = errors.Join(s.upgrader.raise(ctx, h), s.metaMembers.dropRemoved(ctx, h), pass(ctx))
			}
			h.env.Failures.Note(maintenance.Job{Name: "maintenance"}, h.clock.Mono(), err)
			if err != nil && ctx.Err() == nil {
				s.cfg.Log.Warn("background maintenance failed; will retry", "group", h.id, "err", err)
			}
		}
	})
	return nil
}

func (s *Server) maintenanceCluster() maintenanceCluster {
	return maintenanceCluster{cfg: s.cfg, dir: s.dir, replicas: s.replicas, router: s.router, holds: s.holds}
}

func (s *Server) newClusterMaintainer() *clusterMaintainer {
	return &clusterMaintainer{cfg: s.cfg, replicas: s.replicas, router: s.router, incarnation: s.incarnation, drives: s.drives}
}

// whileLeading starts a loop that calls pass after each maintenancePause, if this server leads
// the group and no restore is in progress.
func (s *Server) whileLeading(h *host, name string, pass func() error) {
	s.whileLeadingOn(h, nil, name, pass)
}

// whileLeadingOn is whileLeading, and also calls pass after each signal on wake.
func (s *Server) whileLeadingOn(h *host, wake <-chan struct{}, name string, pass func() error) {
	s.background.Go(func() {
		for s.background.pauseUntil(h.tasks, s.background.untilTick(maintenancePause), wake) == nil {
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

// layoutLoop repeats pass. Its steps fail during elections, so only lasting failures are logged.
func (s *Server) layoutLoop(pass func(context.Context) error) {
	const patience = 20 * time.Second
	pause := func() time.Duration {
		if l := s.replicas.layout(); l != nil && len(l.BalancedFor) == 0 {
			return movePause
		}
		return s.background.untilTick(maintenancePause)
	}
	for since := s.cfg.Clock.Now(); s.background.pause(s.background.ctx, pause()) == nil; {
		err := pass(s.background.ctx)
		now := s.cfg.Clock.Now()
		if err == nil || s.background.ctx.Err() != nil {
			since = now
		} else if now.Sub(since) > patience {
			since = now
			s.cfg.Log.Warn("cannot place the drive groups; will retry", "err", err)
		}
	}
}
