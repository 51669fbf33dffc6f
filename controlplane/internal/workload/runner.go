package workload

import (
	"context"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Runner keeps a record of each instance from before its start until after its
// stop, so that a crash cannot leak one. After a restart, a service must adopt or
// stop its instances in List.
type Runner struct {
	Backend
	Records *kernel.Collection[Spec, struct{}]
	// Environment returns the platform's variables, including a credential.
	Environment func(Identity) ([]node.Env, error)
	Forks       Forks
	Overlays    Overlays
}

type record = kernel.Resource[Spec, struct{}]

// scope takes the place of the workspace in record keys: IDs are globally unique.
const scope = "all"

// Start implements Backend.
func (r *Runner) Start(ctx context.Context, s Spec) error {
	env, err := r.Environment(s.Identity)
	if err != nil {
		return err
	}
	if err := r.Records.Create(ctx, &record{Workspace: scope, Name: s.ID, Spec: s}); err != nil {
		return err
	}
	if slices.ContainsFunc(s.Env, func(e node.Env) bool { return isOTLP(e) && strings.HasSuffix(e.Name, "_ENDPOINT") }) {
		env = slices.DeleteFunc(env, isOTLP) // the user's collector must not get the credential
	}
	s.Env = append(env, s.Env...)
	if len(s.Forks.Mounts) > 0 {
		if err := r.Forks.Create(ctx, s.Identity, s.Forks, s.ForkLabels); err != nil {
			return err
		}
		s.Drives = slices.Concat(s.Drives, s.Forks.Drives())
	}
	return r.startWithOverlay(ctx, s)
}

func isOTLP(e node.Env) bool { return strings.HasPrefix(e.Name, "OTEL_EXPORTER_OTLP_") }

// Stop implements Backend.
func (r *Runner) Stop(ctx context.Context, id string, grace time.Duration) error {
	if err := r.Backend.Stop(ctx, id, grace); err != nil {
		return err
	}
	rec, err := r.Records.Get(ctx, scope, id)
	if errs.Is(err, errs.NotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if len(rec.Spec.Forks.Mounts) > 0 {
		if err := r.Forks.End(ctx, rec.Spec.Identity, rec.Spec.Forks); err != nil {
			return err
		}
	}
	if rec.Spec.Forks.Overlay.Exists() {
		if err := r.Overlays.Release(ctx, rec.Spec.Workspace, id); err != nil {
			return err
		}
	}
	if err := r.Records.Remove(ctx, rec); err != nil || rec.Spec.Forks.Overlay.AtEnd == "" {
		return err
	}
	return ErrNotCommitted
}

// Find returns errs.NotExist unless the instance may be running.
func (r *Runner) Find(ctx context.Context, id string) (Identity, error) {
	rec, err := r.Records.Get(ctx, scope, id)
	if err != nil {
		return Identity{}, err
	}
	return rec.Spec.Identity, nil
}

// List returns the instances that may be running in a workspace, or with "" in all.
func (r *Runner) List(ctx context.Context, workspace string) (specs []Spec, err error) {
	err = r.Records.Each(ctx, scope, func(rec *record) error {
		if workspace == "" || rec.Spec.Workspace == workspace {
			specs = append(specs, rec.Spec)
		}
		return nil
	})
	return specs, err
}
