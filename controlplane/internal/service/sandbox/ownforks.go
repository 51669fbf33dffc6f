package sandbox

import (
	"context"
	"errors"
	"maps"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/worker"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
)

func (s *Stored) variables() (env []node.Env) {
	for _, e := range s.Envs {
		env = append(env, node.Env{Name: e.Name, Value: e.Value})
	}
	return env
}

func identityOf(r *resource, n int) workload.Identity {
	return workload.Identity{ID: instance(r, n), Workspace: r.Workspace, Kind: "sandbox", Name: r.Name, Region: r.Spec.Region, Labels: r.Meta.Labels}
}

// planForks names and checks the forks of drives that a new sandbox or its image asks for.
func (s *Service) planForks(ctx context.Context, r *resource, image node.Image) (err error) {
	env := append(ownfork.ImageDefaults(image.Env, r.Meta.Labels), r.Spec.variables()...)
	if r.Spec.Forks, err = ownfork.Parse(r.Name, r.Meta.Labels, env); err != nil {
		return err
	}
	if err := s.checkOverlay(ctx, r); err != nil || len(r.Spec.Forks.Mounts) == 0 {
		return err
	}
	if s.Forks == nil {
		return api.NotImplemented("forks of drives", "")
	}
	return s.Forks.Check(ctx, identityOf(r, 1), r.Spec.Forks)
}

// planBuiltForks is planForks for a sandbox whose first image has just been built. It changes next.
func (s *Service) planBuiltForks(ctx context.Context, r *resource, next *Stored, imageName string) error {
	if r.Status.Instance > 0 {
		return nil
	}
	image, _, err := s.findImage(ctx, r.Workspace, imageName)
	if err != nil {
		return ignoreNotExist(err) // the start reports a missing image
	}
	built := *r
	built.Spec = *next
	err = s.planForks(ctx, &built, image)
	next.Forks.Keep = built.Spec.Forks.Keep
	if len(next.Forks.Mounts) == 0 { // otherwise the client knows their names already
		next.Forks.Mounts = built.Spec.Forks.Mounts
	}
	if !next.Forks.Overlay.Exists() {
		next.Forks.Overlay = built.Spec.Forks.Overlay
	}
	return err
}

func updateForks(r *resource) (err error) {
	r.Spec.Forks, err = r.Spec.Forks.Updated(r.Meta.Labels, r.Spec.variables())
	return err
}

// disownForks is for the copy of a sandbox, whose end must not delete the forks of its source.
func disownForks(r *resource) {
	r.Spec.Forks = ownfork.Set{Overlay: r.Spec.Forks.Overlay.ForCopy(r.Name)}
	r.Spec.Envs = slices.DeleteFunc(slices.Clone(r.Spec.Envs), func(e Env) bool { return ownfork.IsForkSetting(e.Name) })
	maps.DeleteFunc(r.Meta.Labels, func(name, _ string) bool { return ownfork.IsForkSetting(name) })
}

// startWithForks starts an instance, and meanwhile creates the forks for the first. Later instances inherit the mounts.
func (s *Service) startWithForks(ctx context.Context, r *resource, spec node.Spec) (node.State, error) {
	forks := r.Spec.Forks
	if len(forks.Mounts) == 0 && !forks.Overlay.Exists() || r.Status.Instance > 0 {
		return s.startInstance(ctx, r, spec, nil)
	}
	for _, m := range forks.Mounts {
		spec.Mounts = append(spec.Mounts, m.MountPath)
	}
	created := make(chan error, 1)
	go func() { created <- s.Forks.Create(ctx, identityOf(r, 1), forks, nil) }()
	st, err := s.startInstance(ctx, r, spec, nil)
	if err := errors.Join(err, <-created); err != nil {
		return st, err
	}
	host := workload.Host{Agent: s.Agent}
	if err := host.Mount(ctx, spec.ID, forks.Drives()); err != nil {
		return st, err
	}
	worker.Release(ctx)
	return st, host.AwaitReadyPort(ctx, spec.ID)
}

// endForks comes after the sandbox's writes have been flushed.
func (s *Service) endForks(ctx context.Context, r *resource) error {
	forks := r.Spec.Forks
	if len(forks.Mounts) == 0 || !r.Status.Ended.IsZero() { // its expiry has ended the forks
		return nil
	}
	if r.Status.Instance == 0 { // nothing has run, so there is nothing to grade
		forks.Keep = 0
	}
	return s.Forks.End(ctx, identityOf(r, 1), forks)
}
