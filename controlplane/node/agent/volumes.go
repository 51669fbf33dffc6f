package agent

import (
	"context"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Volumes attaches block volumes to the host; package disks implements it. All
// calls can be repeated.
type Volumes interface {
	// Attach returns s.Volumes with their Source. After an error the caller
	// retries, or calls Suspend or Release. errs.Busy: a volume has another
	// holder. errs.Invalid: it does not exist or must not be mounted.
	Attach(ctx context.Context, s node.Spec) ([]node.VolumeMount, error)
	// Check says why a volume of the workload has failed for good, or returns "".
	Check(ctx context.Context, id string) (failure string)
	// Suspend flushes and detaches the volumes of a workload that has stopped.
	Suspend(ctx context.Context, id string) error
	// Release is Suspend that also deletes ephemeral volumes.
	Release(ctx context.Context, id string) error
	// Reset is Release that keeps node.RootVolume.
	Reset(ctx context.Context, id string) error
}

// UseVolumes enables node.Spec.Volumes. Call it before any other method.
func (a *Agent) UseVolumes(v Volumes) { a.volumes = v }

func (a *Agent) attachVolumes(ctx context.Context, s node.Spec) ([]node.VolumeMount, error) {
	if s.Replaces != "" {
		if err := a.volumes.Release(ctx, s.Replaces); err != nil {
			return nil, err
		}
	}
	// Programs must not continue on a filesystem that has lost writes.
	if a.volumes.Check(ctx, s.ID) != "" {
		if err := a.Suspend(ctx, s.ID); err != nil {
			return nil, err
		}
		if err := a.volumes.Reset(ctx, s.ID); err != nil {
			return nil, err
		}
	}
	return a.volumes.Attach(ctx, s)
}

// noVolumes is the default of an Agent.
type noVolumes struct{}

func (noVolumes) Attach(_ context.Context, s node.Spec) ([]node.VolumeMount, error) {
	if len(s.Volumes) > 0 {
		return nil, errs.E("", errs.Unsupported, "this host cannot attach volumes", nil)
	}
	return nil, nil
}

func (noVolumes) Check(context.Context, string) string  { return "" }
func (noVolumes) Suspend(context.Context, string) error { return nil }
func (noVolumes) Release(context.Context, string) error { return nil }
func (noVolumes) Reset(context.Context, string) error   { return nil }
