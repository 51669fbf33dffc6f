package serving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

const (
	rolloutPoll = 50 * time.Millisecond
	buildPoll   = 250 * time.Millisecond
	scalePoll   = 5 * time.Second
)

type reconciler struct{ *Service }

// Reconcile never waits for an instance; the pool's supervisors do.
func (s reconciler) Reconcile(ctx context.Context, r *resource) (next time.Time, err error) {
	p, key := s.pool(r.Workspace, r.Name), poolKey{r.Workspace, r.Name}
	if p == nil {
		if p, err = newPool(ctx, s.Service, r); err != nil {
			return next, err
		}
		s.mu.Lock()
		s.pools[key] = p
		s.mu.Unlock()
	}
	settled, failure := p.update(r)
	if err := s.fireCron(ctx, p, r); err != nil {
		return next, err
	}
	switch {
	case r.Deleted != nil && settled:
		s.mu.Lock()
		delete(s.pools, key)
		s.mu.Unlock()
		return next, errors.Join(s.Builds.Forget(ctx, s.target(r)), os.RemoveAll(p.log.Dir))
	case !settled:
		return time.Now().Add(rolloutPoll), nil
	case !rollingOut(r):
		return time.Now().Add(scalePoll), nil
	case r.Spec.BuildID != "":
		return time.Now().Add(buildPoll), s.followBuild(ctx, r)
	}
	// The next call moves the traffic, once the outcome is stored.
	finishRollout(r, failure)
	return time.Now(), nil
}

func finishRollout(r *resource, failure error) {
	r.Status.Rollout = r.Spec.Rollout
	if failure != nil {
		r.Phase = failed
		r.Note(kernel.Event{Type: "deployment", Status: failed, Message: fmt.Sprintf("%.600s", failure)})
		return
	}
	if r.Status.Routing.Active != r.Spec.Routing.Active {
		r.Status.Previous = r.Status.Routing.Active
	}
	r.Phase, r.Status.Routing = deployed, r.Spec.Routing
	if r.Spec.Disabled {
		r.Phase = deactivated
	}
	r.Note(kernel.Event{Type: "deployment", Status: r.Phase, Message: "the active revision is " + r.Spec.Routing.Active})
}

func (s reconciler) followBuild(ctx context.Context, r *resource) error {
	build, err := s.Builds.Status(ctx, s.target(r))
	switch {
	case err != nil && !errs.Is(err, errs.NotExist):
		return err
	case build.ID != r.Spec.BuildID:
		finishRollout(r, errors.New("the build was canceled or replaced by a newer one"))
	case build.Phase == deploy.Failed:
		finishRollout(r, errors.New(build.Reason))
	case build.Phase != deploy.Built:
		r.Phase = build.Phase
	case checkDrives(build.Drives) != nil:
		finishRollout(r, checkDrives(build.Drives))
	case build.Timing.AsyncTimeout > asyncSeconds:
		finishRollout(r, fmt.Errorf("a trigger's timeout can be at most %d seconds", asyncSeconds))
	default:
		_, err := s.resources.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
			if now.Spec.BuildID == build.ID {
				rev := &now.Spec.Revisions[len(now.Spec.Revisions)-1]
				rev.Image, now.Spec.BuildID = build.Image, ""
				if t := &now.Spec.Trigger; t.Type != "" {
					t.Configuration.Timeout = cmp.Or(t.Configuration.Timeout, build.Timing.AsyncTimeout)
				}
				if len(rev.Drives) == 0 {
					rev.Drives = build.Drives
				}
			}
			return nil
		})
		return err
	}
	return nil
}
