package sandbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/proxytrust"
	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

const (
	lookEvery   = 10 * time.Second            // how often each sandbox is looked at
	startLimit  = createLimit - 5*time.Second // for a sandbox to answer; its creator still hears why it did not
	rememberUse = 30 * time.Second            // how old the stored time of the last use may be
)

// Reconcile implements kernel.Reconciler.
func (s *Service) Reconcile(ctx context.Context, r *resource) (next time.Time, err error) {
	if r.Deleted != nil {
		if s.draining(r) {
			return time.Now().Add(drainPoll), nil
		}
		return time.Time{}, errors.Join(s.erase(ctx, r), s.forgetBuild(ctx, r), s.removeDependents(ctx, r))
	}
	now := time.Now()
	if r.Phase == Terminated {
		keep, err := r.Spec.retention()
		if err != nil {
			return time.Time{}, err
		}
		if last := r.Status.Ended.Add(keep); now.Before(last) {
			return last, nil
		}
		if err := s.removeDependents(ctx, r); err != nil {
			return time.Time{}, err
		}
		r.Deleted = &now // ends the record
		return time.Time{}, nil
	}
	e, err := s.endingNow(ctx, r, now)
	if err != nil {
		return time.Time{}, err
	}
	if !e.at.IsZero() && !now.Before(e.at) {
		return s.terminate(ctx, r, e)
	}
	if r.Status.Instance > 0 && !maps.Equal(r.Status.Labels, r.Meta.Labels) {
		for _, now := range mayRun(r) {
			if err := s.Relabeled(ctx, now, r.Status.Labels); err != nil {
				return time.Time{}, err
			}
		}
	}
	r.Status.Labels = r.Meta.Labels
	if changed, err := s.followBuild(ctx, r); changed || err != nil {
		return now, err
	}
	if endsProcesses(r) && s.draining(r) {
		return now.Add(drainPoll), nil
	}
	r.Status.Signaled = time.Time{}
	if s.awaitsMemory(r) {
		return now.Add(capacity.Poll), nil
	}
	if err := s.run(ctx, r); err != nil {
		return time.Time{}, err
	}
	if used := s.uses.last(r.UID); used.Sub(r.Status.LastUsed) > rememberUse {
		r.Status.LastUsed = used.UTC()
	}
	next = s.allowStandby(r, now)
	if r.Spec.Deployment.Next != nil {
		next = now.Add(buildPoll)
	}
	if !e.at.IsZero() && e.at.Before(next) {
		next = e.at
	}
	return next, nil
}

// endingNow is ending, for a decision. A process with keepAlive is use, of
// which only the sandbox knows: it is asked before it ends for want of use.
func (s *Service) endingNow(ctx context.Context, r *resource, now time.Time) (end, error) {
	e, err := s.ending(r, s.idleSince(r))
	if err != nil || !e.idle || now.Before(e.at) || r.Status.Instance == 0 {
		return e, err
	}
	h, err := s.Agent.Health(ctx, instance(r, r.Status.Instance))
	switch {
	case errs.Is(err, errs.NotExist), errs.Is(err, errs.Unavailable), errs.Is(err, errs.Unsupported):
		return e, nil // nothing runs that could use it
	case err != nil:
		// It may be in use. That does not help against the other policies: what runs
		// there must not live longer by answering nonsense.
		if other, err := s.ending(r, now); err != nil || !other.at.IsZero() && !now.Before(other.at) {
			return other, err
		}
		return e, err
	}
	s.uses.note(r.UID, h.Until)
	return s.ending(r, s.idleSince(r))
}

// terminate ends a sandbox as a policy says.
func (s *Service) terminate(ctx context.Context, r *resource, e end) (time.Time, error) {
	if s.draining(r) {
		return time.Now().Add(drainPoll), nil
	}
	if err := errors.Join(s.erase(ctx, r), s.forgetBuild(ctx, r), s.removeDependents(ctx, r)); err != nil {
		return time.Time{}, err
	}
	r.Phase, r.Status.Ended = Terminated, time.Now().UTC()
	r.Note(kernel.Event{Type: "expiration", Status: Terminated, Message: "expired: " + e.why})
	keep, err := r.Spec.retention()
	return r.Status.Ended.Add(keep), err
}

// instance is the id of r's nth instance on the node.
func instance(r *resource, n int) string { return fmt.Sprintf("%s-%d", r.UID, n) }

// stop ends what runs for r by Delete or Suspend of the agent: the instance that
// is known, and the next, whose start may have been interrupted.
func (s *Service) stop(ctx context.Context, r *resource, end func(context.Context, string) error) error {
	defer worker.ReleaseAfter(ctx, time.Second)() // a flush may be waiting for the servers
	s.live.remove(r)
	for n := max(r.Status.Instance, 1); n <= r.Status.Instance+1; n++ {
		if err := end(ctx, instance(r, n)); err != nil {
			return err
		}
	}
	s.uses.forget(r.UID)
	return nil
}

// erase deletes r's instances, its forks of drives, and the saved state that only r needs.
func (s *Service) erase(ctx context.Context, r *resource) error {
	if err := s.settleOverlay(ctx, r); err != nil {
		return err
	}
	if err := s.stop(ctx, r, s.Agent.Delete); err != nil {
		return err
	}
	if err := errors.Join(s.endForks(ctx, r), s.releaseOverlay(ctx, r)); err != nil || !awaitsRestore(r) {
		return err
	}
	if err := s.snapshots.discardStorage(ctx, r); err != nil {
		return err
	}
	return s.snapshots.releaseOrigin(ctx, r)
}

// run brings r to run as it shall.
func (s *Service) run(ctx context.Context, r *resource) error {
	if awaitsFirstImage(r) {
		return nil
	}
	if r.Spec.Archive.active() {
		return s.snapshots.reconcileArchive(ctx, r)
	}
	if awaitsRestore(r) {
		return s.snapshots.startRestored(ctx, r)
	}
	why, again, err := s.lacks(ctx, r)
	if err != nil {
		return err
	}
	if why == "" {
		err := s.syncNetwork(ctx, r)
		s.live.add(r)
		r.Phase = Deployed
		return err
	}
	if denied := s.deniedOverlay(ctx, r); denied != nil && r.Phase == Failed {
		return nil
	} else if denied != nil {
		err := s.fail(ctx, r, denied)
		r.Status.FailedRestart = time.Now().UTC()
		return err
	}
	// Trying the same again changes nothing, unless the operator has restarted the control plane with other settings, or a permission is back.
	mayBeMended := !r.Status.FailedRestart.IsZero() && (r.Status.FailedRestart.Before(s.began) || r.Status.Cause == errs.Access)
	if r.Phase == Failed && r.Status.Build == r.Spec.Build && !mayBeMended {
		return nil
	}
	if r.Status.Instance == 0 && r.Phase == Failed { // only a deploying sandbox may mount its forks
		r.Phase = Deploying
		if err := s.Resources.Save(ctx, r); err != nil {
			return err
		}
	}
	if r.Status.Instance > 0 {
		r.Phase = Deploying
		what := "recreated without its files: "
		if again && r.Spec.StorageMiB != 0 {
			what = "restarted with its files: "
		} else if r.Spec.Forks.Overlay.Exists() {
			what = s.describeRecreation()
		}
		r.Note(kernel.Event{Type: "recreation", Status: Deploying, Message: what + why})
		if err := s.Resources.Save(ctx, r); err != nil {
			return err
		}
	}
	s.live.remove(r)
	if again {
		return s.start(ctx, r, r.Status.Instance)
	}
	if err := s.stop(ctx, r, s.Agent.Suspend); err != nil {
		return err
	}
	return s.start(ctx, r, r.Status.Instance+1)
}

// lacks tells why r does not run as it shall; "": it does. again: its instance
// is the right one and has ended.
func (s *Service) lacks(ctx context.Context, r *resource) (why string, again bool, err error) {
	if r.Status.Instance == 0 {
		return "newly created", false, nil
	}
	if r.Status.Build != r.Spec.Build {
		return "its image, memory, environment or volumes changed", false, nil
	}
	there, err := s.look.Since(ctx, s.Agent, r.Status.Started)
	if err != nil {
		return "", false, err
	}
	st, ok := there[instance(r, r.Status.Instance)]
	noteOOMKills(r, st.OOMKills)
	switch {
	case !ok && r.Phase == Failed && r.Status.Cause == errs.Access:
		return "it had lost a permission", true, nil
	case !ok:
		return "it was no longer running, for example after a host restart", true, nil
	case st.Phase == node.Failed:
		return "it had stopped: " + st.Reason, true, nil
	case r.Phase != Deployed && r.Spec.Forks.Overlay.Exists(): // it may run without its overlay
		return "its last start had not finished", true, nil
	}
	return "", false, nil
}

// start starts an instance of r.
func (s *Service) start(ctx context.Context, r *resource, n int) error {
	sctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	go s.unwanted(sctx, *r, cancel)
	spec, err := s.nodeSpec(r, n)
	if err != nil {
		return err
	}
	var st node.State
	if err = s.confirmSource(sctx, r); err == nil {
		st, err = s.startWithForks(sctx, r, spec)
	}
	switch {
	case err == nil:
	case errors.Is(sctx.Err(), context.Canceled):
		return err // it is deleted, or the process stops and the next goes on
	case r.Status.Instance == 0 || hopeless(err):
		failed := s.fail(ctx, r, err)
		if n == r.Status.Instance {
			r.Status.FailedRestart = time.Now().UTC()
		}
		return failed
	default:
		return err
	}
	s.warnIfOversized(r)
	markStarted(r, n, st)
	s.live.add(r)
	return nil
}

// markStarted notes that the nth instance of r answers.
func markStarted(r *resource, n int, st node.State) {
	r.Status = State{
		Instance: n, Build: r.Spec.Build, Started: time.Now().UTC(), LastUsed: r.Status.LastUsed,
		Isolation: st.Isolation, Labels: r.Status.Labels, Network: r.Spec.Network.Version, Restored: r.Status.Restored, Undo: r.Status.Undo,
	}
	r.Phase = Deployed
	for _, w := range st.Weaker {
		r.Note(kernel.Event{Type: "isolation", Message: w})
	}
	r.Note(kernel.Event{Type: "deployment", Status: Deployed, Message: "running"})
}

// unwanted calls stop when r is deleted, unless ctx ends before.
func (s *Service) unwanted(ctx context.Context, r resource, stop func()) {
	_, err := s.Resources.WaitFrom(ctx, &r, func(now *resource) bool { return now.UID != r.UID || now.Deleted != nil })
	if err == nil || errs.Is(err, errs.NotExist) {
		stop()
	}
}

// hopeless tells whether a start that failed so would fail again.
func hopeless(err error) bool {
	return errs.Is(err, errs.NotExist) || errs.Is(err, errs.Invalid) || errs.Is(err, errs.Unsupported)
}

// fail notes that r cannot run. Its drives are remembered, for a change of r that
// mends it.
func (s *Service) fail(ctx context.Context, r *resource, cause error) error {
	if err := s.stop(ctx, r, s.Agent.Suspend); err != nil {
		return err
	}
	r.Phase = Failed
	r.Status.Build, r.Status.Reason, r.Status.Cause = r.Spec.Build, cause.Error(), errs.KindOf(cause)
	if hint := errs.HintOf(cause); hint != "" {
		r.Status.Reason += "; " + hint
	}
	r.Status.FailedRestart = time.Time{}
	r.Note(kernel.Event{Type: "deployment", Status: Failed, Message: r.Status.Reason})
	return nil
}

// nodeSpec tells the node what the nth instance of r shall be.
func (s *Service) nodeSpec(r *resource, n int) (node.Spec, error) {
	env, err := s.Environment(running(r, n))
	if err != nil {
		return node.Spec{}, err
	}
	spec := workload.Spec{
		Identity: identityOf(r, n),
		Image:    r.Spec.Image, MemoryMiB: r.Spec.Memory, Env: env, Volumes: r.Spec.mounts(),
	}.NodeSpec()
	spec.Grace = time.Duration(r.Spec.GraceSeconds) * time.Second
	spec.Tun = r.Spec.Extra.enabled(extraTun)
	spec.NetAdmin = spec.Tun || r.Spec.Extra.enabled(extraIptables)
	if r.Status.Instance > 0 && r.Status.Instance != n {
		spec.Replaces = instance(r, r.Status.Instance)
	}
	if spec.Egress, err = s.egress(r); err != nil {
		return spec, err
	}
	if r.Spec.Network.TrustsProxy || r.Spec.Network.hasRoutes() {
		spec.Env = append(spec.Env, proxytrust.Env()...)
	}
	spec.Env = append(spec.Env, r.Spec.variables()...)
	return spec, nil
}
