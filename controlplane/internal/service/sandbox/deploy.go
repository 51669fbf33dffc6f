package sandbox

import (
	"cmp"
	"context"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

const buildPoll = 250 * time.Millisecond

// deployment is the latest deployment of a sandbox from source code.
type deployment struct {
	BuildID string `json:"buildId"`
	// Phase is that of the build, or "" once a later update has superseded it.
	Phase string `json:"phase,omitempty"`
	// Next replaces the sandbox's spec when the build succeeds.
	Next *Stored `json:"next,omitempty"`
}

func buildTarget(r *resource) deploy.Target {
	return deploy.Target{Workspace: r.Workspace, Kind: "sandbox", Name: r.Name}
}

// publicStatus shows an unfinished or failed deployment instead of the state of
// the instance, which keeps running meanwhile.
func publicStatus(r *resource) string {
	if status := archiveStatus(r); status != "" {
		return status
	}
	switch phase := r.Spec.Deployment.Phase; {
	case phase == "" || r.Deleted != nil || r.Phase == Terminated:
	case phase != deploy.Built:
		return phase
	case r.Status.Build != r.Spec.Build:
		return Deploying
	}
	return r.Phase
}

// awaitsFirstImage reports whether r has nothing to run yet.
func awaitsFirstImage(r *resource) bool {
	phase := r.Spec.Deployment.Phase
	return r.Status.Instance == 0 && phase != "" && phase != deploy.Built
}

// beginBuild returns a deployment of r's spec.
func (s *Service) beginBuild(ctx context.Context, req *api.Request, r *resource) (deployment, error) {
	if s.Builds == nil {
		return deployment{}, api.NotImplemented("image builds", "")
	}
	next := r.Spec
	next.Deployment = deployment{}
	id, err := s.Builds.Begin(ctx, req, buildTarget(r))
	return deployment{BuildID: id, Phase: deploy.Uploading, Next: &next}, err
}

// createFromSource stores r, which starts once its image is built.
func (s *Service) createFromSource(ctx context.Context, req *api.Request, r *resource) error {
	unlock, err := s.creating.Lock(ctx, [2]string{r.Workspace, r.Name})
	if err != nil {
		return err
	}
	defer unlock()
	old, err := s.current(ctx, r.Workspace, r.Name)
	switch {
	case errs.Is(err, errs.NotExist):
		old, err = nil, nil
	case err != nil:
	case old.Deleted != nil:
		old, err = nil, s.gone(ctx, old)
	case old.Phase != Terminated:
		err = exists(old)
	}
	if err != nil {
		return err
	}
	if r.Spec.Deployment, err = s.beginBuild(ctx, req, r); err != nil {
		return err
	}
	r.Spec.Image = "sandbox/" + r.Name + ":" + r.Spec.Deployment.BuildID
	if old != nil {
		return s.Resources.Replace(ctx, old, r)
	}
	return s.Resources.Create(ctx, r)
}

// updateFromSource starts a build. The spec changes only when that succeeds.
func (s *Service) updateFromSource(ctx context.Context, req *api.Request, in *Sandbox, name string) (any, error) {
	next, err := s.get(ctx, req.Workspace, name)
	if err != nil {
		return nil, err
	}
	if next.Deleted != nil || next.Phase == Terminated {
		return nil, missing(name)
	}
	if err := checkRecreatable(next); err != nil {
		return nil, err
	}
	if err := next.Spec.apply(&in.Spec, s.Regions); err != nil {
		return nil, err
	}
	if err := applyMetadata(next, &in.Metadata, req.Principal); err != nil {
		return nil, err
	}
	if err := updateForks(next); err != nil {
		return nil, err
	}
	if err := s.applyNetwork(next, in.Spec.Network, false); err != nil {
		return nil, err
	}
	if err := s.checkVolumes(ctx, next); err != nil {
		return nil, err
	}
	d, err := s.beginBuild(ctx, req, next)
	if err != nil {
		return nil, err
	}
	r, err := s.Resources.Update(ctx, req.Workspace, name, func(r *resource) error {
		if r.UID != next.UID {
			return missing(name)
		}
		in.Metadata.Apply(&r.Meta, req.Principal)
		r.Spec.Forks.Keep = next.Spec.Forks.Keep // like its label, it does not wait for the build
		r.Spec.Deployment = d
		return checkReplaceable(r)
	})
	if err != nil {
		return nil, err
	}
	return s.render(r, s.Gateway(req.Base), false), nil
}

// supersedeDeployment prepares r for an update without source code.
func supersedeDeployment(r *resource) error {
	if r.Spec.Deployment.Next != nil {
		return errs.E("", errs.Busy, "sandbox "+r.Name+" is being built", nil).WithHint("wait for the build, or deploy again")
	}
	if awaitsFirstImage(r) {
		r.Phase = Deploying
	}
	r.Spec.Deployment.Phase = ""
	return nil
}

// followBuild records the progress of a pending deployment. If it reports a
// change, r is out of date.
func (s *Service) followBuild(ctx context.Context, r *resource) (changed bool, err error) {
	d := r.Spec.Deployment
	if d.Next == nil {
		return false, nil
	}
	build, err := s.Builds.Status(ctx, buildTarget(r))
	if err != nil && !errs.Is(err, errs.NotExist) {
		return false, err
	}
	if build.ID != d.BuildID {
		build = deploy.Status{Phase: deploy.Failed, Reason: "the build was canceled or replaced by a newer one"}
	}
	if err := checkStorage(build.StorageMiB); err != nil {
		build = deploy.Status{Phase: deploy.Failed, Reason: err.Error()}
	}
	if build.Phase == deploy.Built {
		if err := s.planBuiltForks(ctx, r, d.Next, build.Image); hopeless(err) || errs.Is(err, errs.Access) {
			build = deploy.Status{Phase: deploy.Failed, Reason: err.Error()}
		} else if err != nil {
			return false, err
		}
	}
	if awaitsFirstImage(r) {
		r.Phase = Deploying
		if build.Phase == deploy.Failed {
			r.Phase, r.Status.Reason = Failed, build.Reason
		}
	}
	if build.Phase == d.Phase {
		return false, nil
	}
	_, err = s.Resources.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
		if now.Spec.Deployment.BuildID != d.BuildID {
			return nil
		}
		switch build.Phase {
		case deploy.Built:
			next := *d.Next
			next.Image, next.Build, next.Deployment = build.Image, now.Spec.Build+1, deployment{BuildID: d.BuildID}
			next.StorageMiB = cmp.Or(build.StorageMiB, next.StorageMiB) // bl does not send it
			if next.Network.Version != now.Spec.Network.Version {
				next.Network.ChangedAfter = now.Meta.UpdatedAt
			}
			now.Spec = next
		case deploy.Failed:
			now.Spec.Deployment.Next = nil
		}
		now.Spec.Deployment.Phase = build.Phase
		now.Note(kernel.Event{Type: "build", Status: build.Phase, Message: cmp.Or(build.Reason, build.Image, "source code received")})
		return nil
	})
	return true, err
}

// forgetBuild cancels r's build and removes its log.
func (s *Service) forgetBuild(ctx context.Context, r *resource) error {
	if r.Spec.Deployment.BuildID == "" {
		return nil
	}
	return s.Builds.Forget(ctx, buildTarget(r))
}
