package maintenance

import (
	"context"
	"sync"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/metaserver/meta"
)

const (
	idlePause = time.Second
	busyPause = 100 * time.Millisecond
)

// Loops are the tasks of a drive group that run on their own schedule.
type Loops struct {
	Auditor    *Auditor
	Rebalancer *Rebalancer
	Tierer     *Tierer
	Collector  *ObjectCollector
	WriteLogs  *WriteLogs
}

// NewLoops returns the tasks, which have not started.
func NewLoops(env *Env) *Loops {
	tierer := NewTierer(env)
	return &Loops{NewAuditor(env), NewRebalancer(env), tierer, NewObjectCollector(tierer), NewWriteLogs(env)}
}

// Run runs the tasks until ctx ends.
func (l *Loops) Run(ctx context.Context) {
	a, r := l.Auditor, l.Rebalancer
	var wg sync.WaitGroup
	wg.Go(func() { a.m.runWhileLeading(ctx, "block audit", a.wake, a.Pass) })
	wg.Go(func() { a.Objects.m.runWhileLeading(ctx, "object audit", a.Objects.wake, a.Objects.Pass) })
	wg.Go(func() { r.m.runWhileLeading(ctx, "rebalancing", r.wake, r.Pass) })
	wg.Go(func() { l.Tierer.m.runWhileLeading(ctx, "tiering", nil, l.Tierer.Pass) })
	wg.Go(func() { l.Collector.m.runWhileLeading(ctx, "deleting objects", nil, l.Collector.Pass) })
	wg.Go(func() { l.WriteLogs.m.runWhileLeading(ctx, "trimming write logs", l.WriteLogs.wake, l.WriteLogs.Pass) })
	wg.Go(func() { (&trafficExchange{broadcaster{m: NewWorker(a.m.Env)}}).run(ctx) })
	wg.Go(func() { (&rosterSender{broadcaster: broadcaster{m: NewWorker(a.m.Env)}}).run(ctx) })
	wg.Go(func() { NewUnpublished(a.m.Env).run(ctx) })
	wg.Go(func() { NewLeakCollector(a.m.Env).Run(ctx) })
	wg.Wait()
}

// Report adds the tasks' findings to r, and starts their next passes at once.
func (l *Loops) Report(r *meta.GroupReply) {
	a := l.Auditor
	r.Audit = a.Current()
	a.wake.fire()
	if a.m.Group.ClusterVersion() >= meta.GateObjectAudit {
		r.Objects = &meta.ObjectReport{Audited: a.Objects.Audited(), Owners: l.Collector.Owners()}
		a.Objects.wake.fire()
	}
	r.Rebalance = l.Rebalancer.Progress()
	l.Rebalancer.wake.fire()
}

// trigger starts the next pass of a loop without waiting for its timer.
type trigger chan struct{}

func newTrigger() trigger { return make(trigger, 1) }

func (t trigger) fire() {
	select {
	case t <- struct{}{}:
	default:
	}
}

// runWhileLeading calls pass about once a second while this server leads the group.
func (m *Worker) runWhileLeading(ctx context.Context, name string, wake trigger, pass func(context.Context) error) {
	for ctx.Err() == nil {
		timer := m.Clock.NewTimer(clock.UntilTick(m.Clock.Now(), m.NextPause()))
		select {
		case <-timer.C():
		case <-wake:
		case <-ctx.Done():
		}
		timer.Stop()
		var err error
		if _, ok := m.Group.IsLeading(); ok {
			err = pass(ctx)
		}
		m.Failures.Note(Job{Name: name}, m.Clock.Mono(), err)
		if err := ignoring(err, Away); err != nil && ctx.Err() == nil {
			m.Log.Warn(name+" failed; will retry", "group", m.ID, "err", err)
		}
	}
}

// NextPause is short while repair or deletion makes progress, so that neither is
// limited to one batch a second.
func (m *Worker) NextPause() time.Duration {
	if m.progressed {
		m.progressed = false
		return busyPause
	}
	return idlePause
}
