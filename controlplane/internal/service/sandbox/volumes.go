package sandbox

import (
	"context"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

func holderName(r *resource) string { return "sandbox:" + r.Name }

// checkVolumes finds mistakes before anything is started or stopped. The node
// decides between concurrent requests.
func (s *Service) checkVolumes(ctx context.Context, r *resource) error {
	if len(r.Spec.Volumes)+r.Spec.StorageMiB > 0 && s.CheckVolume == nil {
		return api.NotImplemented("volumes", "remove spec.volumes")
	}
	if err := node.CheckVolumes(r.Workspace, r.Spec.Volumes); err != nil {
		return err
	}
	for _, m := range r.Spec.Volumes {
		if m.EphemeralMiB != 0 {
			continue
		}
		if err := s.CheckVolume(ctx, r.Workspace, m.Name, r.Spec.Region, holderName(r)); err != nil {
			return err
		}
	}
	return nil
}

// VolumeUser returns the holder name of the sandbox that uses a volume, or "". A
// sandbox keeps its volumes while it restarts or is archived, although they are detached then.
func (s *Service) VolumeUser(ctx context.Context, workspace, volume string) (holder string, err error) {
	users, err := s.Resources.Find(ctx, workspace, 1, volumeTerm(volume))
	if len(users) > 0 {
		holder = holderName(users[0])
	}
	return holder, err
}

func checkStorage(mib int) error {
	if mib != 0 && (mib < volumes.MinSize>>20 || mib > volumes.MaxSize>>20) {
		return errs.Invalidf("spec.runtime.storageMb is %d, but must be 0 or from %d to %d", mib, volumes.MinSize>>20, volumes.MaxSize>>20)
	}
	return nil
}

// mounts are the sandbox's volumes, including that for its own files.
func (s *Stored) mounts() []node.VolumeMount {
	if s.StorageMiB == 0 {
		return s.Volumes
	}
	return append(slices.Clip(s.Volumes), node.VolumeMount{Name: node.RootVolume, MountPath: "/", EphemeralMiB: s.StorageMiB})
}
