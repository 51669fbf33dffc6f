package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

const (
	reconcilePoll = 500 * time.Millisecond
	maxFinished   = 100 // retained executions of a job
)

type jobReconciler struct{ *Service }

func (s jobReconciler) Reconcile(ctx context.Context, r *resource) (next time.Time, err error) {
	if r.Deleted != nil {
		if err := s.syncWatches(ctx, r); err != nil {
			return next, err
		}
		return s.remove(ctx, r)
	}
	next, err = s.fireTriggers(ctx, r)
	if r.Status.Applied != r.Generation {
		next, err = time.Now().Add(reconcilePoll), errors.Join(err, s.rollOut(ctx, r))
	}
	return next, errors.Join(err, s.recordRevision(ctx, r), s.syncWatches(ctx, r))
}

func (s jobReconciler) rollOut(ctx context.Context, r *resource) error {
	t := r.Spec.Template
	var failure error
	if r.Spec.BuildID != "" {
		switch build, err := s.Builds.Status(ctx, target(r)); {
		case err != nil && !errs.Is(err, errs.NotExist):
			return err
		case build.ID != r.Spec.BuildID:
			failure = errors.New("the build was canceled or replaced by a newer one")
		case build.Phase == deploy.Failed:
			failure = errors.New(build.Reason)
		case build.Phase != deploy.Built:
			r.Phase = build.Phase
			return nil
		default:
			t.Image, t.Concurrency = build.Image, cmp.Or(t.Concurrency, build.MaxConcurrentTasks)
			if len(t.Drives) == 0 {
				t.Drives = build.Drives
			}
			t.Triggers = withSourceTriggers(withSourceSchedules(t.Triggers, build.Timing.Schedules), build.WatchedPaths)
			missing := s.checkWatchedDrives(ctx, r.Workspace, t.Triggers)
			if missing != nil && !errs.Is(missing, errs.Invalid) {
				return missing
			}
			failure = cmp.Or(t.check(), missing)
		}
	}
	r.Status.Applied = r.Generation
	if failure != nil {
		r.Phase = deploy.Failed
		r.Note(kernel.Event{Type: "deployment", Status: r.Phase, Message: fmt.Sprintf("%.600s", failure)})
		return nil
	}
	r.Phase, r.Status.Active = "DEPLOYED", t
	if r.Spec.Disabled {
		r.Phase = "DEACTIVATED"
	}
	r.Note(kernel.Event{Type: "deployment", Status: r.Phase, Message: "the image is " + t.Image})
	return nil
}

func (s jobReconciler) remove(ctx context.Context, r *resource) (next time.Time, err error) {
	err = s.executions.Each(ctx, r.UID, func(e *execution) error {
		next = time.Now().Add(reconcilePoll)
		return s.discard(ctx, e)
	})
	if err != nil || !next.IsZero() {
		return next, err
	}
	err = errors.Join(s.pruneRevisions(ctx, r, nil), s.Builds.Forget(ctx, target(r)), os.RemoveAll(s.logOf(r.UID).Dir))
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.logs, r.UID)
	return next, err
}

func (s *Service) discard(ctx context.Context, e *execution) error {
	if _, err := s.executions.MarkDeleted(ctx, e.Workspace, e.Name); !errs.Is(err, errs.NotExist) {
		return err
	}
	return nil
}

type executionReconciler struct{ *Service }

// Reconcile never waits for a task; the run's workers do.
func (s executionReconciler) Reconcile(ctx context.Context, e *execution) (next time.Time, err error) {
	if finished(e.Phase) {
		s.mu.Lock()
		delete(s.runs, e.UID)
		s.mu.Unlock()
		if e.Deleted != nil {
			err = s.tasks.Each(ctx, e.UID, func(t *task) error { return s.tasks.Remove(ctx, t) })
		}
		return next, err
	}
	r := s.runOf(e)
	if r == nil {
		if r, err = s.startRun(ctx, e); err != nil {
			return next, err
		}
	}
	if cancelRequested(e) {
		r.cancel()
	}
	if e.Phase, e.Status.Stats = r.summary(); e.Phase != pending && e.Status.Started.IsZero() {
		e.Status.Started = time.Now().UTC()
	}
	if !finished(e.Phase) {
		return time.Now().Add(reconcilePoll), nil
	}
	r.cancel()
	e.Status.Completed = time.Now().UTC()
	return time.Now(), s.prune(ctx, e.Workspace)
}

func cancelRequested(e *execution) bool { return e.Spec.Cancelled || e.Deleted != nil }

// prune discards the executions that finished first, leaving space for one more.
func (s executionReconciler) prune(ctx context.Context, jobUID string) error {
	var done []*execution
	err := s.executions.Each(ctx, jobUID, func(e *execution) error {
		if finished(e.Phase) {
			done = append(done, e)
		}
		return nil
	})
	slices.SortFunc(done, func(a, b *execution) int { return a.Status.Completed.Compare(b.Status.Completed) })
	for ; err == nil && len(done) >= maxFinished; done = done[1:] {
		err = s.discard(ctx, done[0])
	}
	return err
}
