package serving

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/broadcast"
	"agentdrive/internal/errs"
)

const (
	targetLoad      = 8 // requests in flight on every instance before another starts
	idleTimeout     = 5 * time.Minute
	restartDelay    = 2 * time.Second // after a failed start
	drainTimeout    = 15 * time.Minute
	handoverTimeout = 30 * time.Second // replaces drainTimeout while requests wait for a volume
)

// pool decides which instances of one resource run and which gets a request.
type pool struct {
	svc *Service
	uid string
	ctx context.Context // of Service.Run
	log *workload.Log

	mu         sync.Mutex // guards the rest, and the mutable fields of instances
	r          resource
	candidates []revision // being started for a rollout; they get no traffic yet
	instances  []*instance
	failures   map[string]startFailure // by revision
	changed    broadcast.Signal
}

type startFailure struct {
	err error
	at  time.Time
}

// newPool adopts the instances that an earlier process left.
func newPool(ctx context.Context, s *Service, r *resource) (*pool, error) {
	recorded, err := s.Runner.List(ctx, r.Workspace)
	if err != nil {
		return nil, err
	}
	p := &pool{svc: s, uid: r.UID, ctx: ctx, log: s.logOf(r), r: *r, failures: map[string]startFailure{}}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, spec := range recorded {
		if rest, ours := strings.CutPrefix(spec.ID, r.UID+"-"); ours {
			id, _, _ := strings.Cut(rest, "-")
			rev := r.Spec.revision(id)
			rev.Volumes = spec.Volumes // even if the revision is gone
			p.add(&instance{Identity: spec.Identity, rev: rev, adopted: true})
		}
	}
	return p, nil
}

// close is called after p.ctx has ended. No instance is added once it returns.
func (p *pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.notify()
}

func (p *pool) notify() { p.changed.Notify() }

func (p *pool) add(in *instance) {
	in.retired, in.retire = context.WithCancel(p.ctx)
	p.instances = append(p.instances, in)
	p.svc.supervisors.Go(func() { p.supervise(in) })
}

// update applies a resource. settled means that all candidates are ready, that one
// has failed or, after a deletion, that no instance is left.
func (p *pool) update(r *resource) (settled bool, failure error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.notify()
	if r.Spec.Rollout != p.r.Spec.Rollout {
		clear(p.failures)
	}
	p.r, p.candidates = *r, nil
	if r.Deleted != nil || r.Spec.Disabled {
		for _, in := range p.instances {
			in.drain(0)
		}
		return len(p.instances) == 0, nil
	}
	for _, rev := range r.Spec.Revisions {
		if rollingOut(r) && r.Spec.BuildID == "" && r.Spec.Routing.has(rev.ID) && !r.Status.Routing.has(rev.ID) {
			p.candidates = append(p.candidates, rev)
		}
	}
	p.scaleDown()
	for _, rev := range r.Spec.Revisions {
		if r.Status.Routing.has(rev.ID) {
			p.scaleUp(rev, rev.MinScale)
		}
	}
	settled = true
	for _, rev := range p.candidates {
		if f, ok := p.failures[rev.ID]; ok {
			return true, f.err
		}
		p.scaleUp(rev, 1)
		best, _, _ := p.survey(rev)
		settled = settled && best != nil
	}
	return settled, nil
}

func (p *pool) scaleDown() {
	for _, in := range slices.Backward(p.instances) {
		_, ready, _ := p.survey(in.rev)
		switch {
		case slices.ContainsFunc(p.candidates, func(c revision) bool { return c.ID == in.rev.ID }):
		case !p.r.Status.Routing.has(in.rev.ID):
			in.drain(drainTimeout)
		case in.ready && in.load == 0 && ready > in.rev.MinScale && time.Since(in.lastUsed) > idleTimeout:
			in.drain(0)
		}
	}
}

// survey counts the instances of a revision that are not draining, and returns the
// ready one for the next request. It fills the oldest first, so that others go idle.
func (p *pool) survey(rev revision) (best *instance, ready, starting int) {
	for _, in := range p.instances {
		switch {
		case in.rev.ID != rev.ID || in.retired.Err() != nil:
		case !in.ready:
			starting++
		default:
			ready++
			if best == nil || best.load >= targetLoad && in.load < best.load {
				best = in
			}
		}
	}
	return best, ready, starting
}

// scaleUp moves a revision toward n instances. If another has its volume, it
// drains that one, and a later call starts the instance.
func (p *pool) scaleUp(rev revision, n int) {
	_, ready, starting := p.survey(rev)
	missing := min(n, rev.maxInstances()) - ready - starting
	yields := slices.ContainsFunc(p.candidates, func(c revision) bool { return c.ID != rev.ID && c.excludes(rev) })
	if missing <= 0 || yields || p.recentFailure(rev) != nil || p.ctx.Err() != nil {
		return
	}
	for _, in := range p.instances {
		if in.rev.excludes(rev) {
			in.drain(handoverTimeout)
			missing = 0
		}
	}
	for range missing {
		in := &instance{Identity: p.svc.identity(&p.r), rev: rev}
		in.ID, in.Labels = p.r.UID+"-"+rev.ID+"-"+kernel.NewUID()[:8], rev.Labels
		p.add(in)
	}
}

func (p *pool) recentFailure(rev revision) error {
	if f := p.failures[rev.ID]; time.Since(f.at) < restartDelay {
		return f.err
	}
	return nil
}

// ticket is what routing knows about a request.
type ticket struct {
	pinned    string // ID of the only instance that can answer, or ""
	anonymous bool
	trigger   string // its path, or ""
}

// acquire waits for an instance and counts a request on it until release.
func (p *pool) acquire(ctx context.Context, t ticket) (*instance, error) {
	roll := rand.IntN(100) // once, or a cold canary would lose its share
	for {
		p.mu.Lock()
		in, err := p.choose(t, roll)
		if in != nil {
			in.load++
		}
		changed := p.changed.Next()
		p.mu.Unlock()
		if in != nil || err != nil {
			return in, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, errs.E("", errs.Unavailable, "no instance became ready in time", ctx.Err())
		}
	}
}

// choose returns neither an instance nor an error if the request has to wait.
func (p *pool) choose(t ticket, roll int) (*instance, error) {
	refuse := func(kind errs.Kind, why string) (*instance, error) {
		return nil, errs.E("", kind, p.svc.Kind+" "+p.r.Name+" "+why, nil)
	}
	route := p.r.Status.Routing
	switch {
	case t.anonymous && !admitsAnonymous(&p.r, t.trigger): // it changed while the request waited
		return refuse(errs.Refused, "is private")
	case p.r.Deleted != nil:
		return refuse(errs.NotExist, "is being deleted")
	case p.r.Spec.Disabled:
		return refuse(errs.Unavailable, "is disabled")
	case p.ctx.Err() != nil:
		return refuse(errs.Unavailable, "is unavailable while the control plane stops")
	case route.Active == "" && rollingOut(&p.r):
		return nil, nil
	case route.Active == "":
		return refuse(errs.Unavailable, "has no working revision; see its events")
	case t.pinned != "":
		i := slices.IndexFunc(p.instances, func(in *instance) bool { return in.ID == t.pinned && !in.stopping })
		if i < 0 || slices.ContainsFunc(p.candidates, func(c revision) bool { return c.ID == p.instances[i].rev.ID }) {
			return refuse(errs.NotExist, "no longer has this MCP session; initialize a new one")
		} else if !p.instances[i].ready {
			return nil, nil
		}
		return p.instances[i], nil
	}
	rev := p.r.Spec.revision(route.Active)
	if canary := p.r.Spec.revision(route.Canary); roll < route.Percent && p.recentFailure(canary) == nil {
		rev = canary
	}
	best, ready, starting := p.survey(rev)
	if err := p.recentFailure(rev); err != nil && ready+starting == 0 {
		if t.anonymous {
			return refuse(errs.Unavailable, "failed to start")
		}
		return refuse(errs.Unavailable, "failed to start: "+err.Error())
	}
	if best == nil || best.load >= targetLoad {
		p.scaleUp(rev, ready+1)
	}
	return best, nil
}

func (p *pool) release(in *instance) {
	p.mu.Lock()
	defer p.mu.Unlock()
	in.load--
	in.lastUsed = time.Now()
}
