package sandbox

import (
	"context"
	"errors"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// SandboxFork asks for a fork.
type SandboxFork struct {
	TargetName    string     `json:"targetName" required:"true" doc:"Name of the new sandbox"`
	TargetType    string     `json:"targetType,omitempty" enum:"sandbox,application" doc:"Only sandbox is implemented"`
	SnapshotID    string     `json:"snapshotId,omitempty" doc:"ID or name of a snapshot; the default is the present state"`
	Envs          []Env      `json:"envs,omitempty" doc:"Added to those of the source"`
	Lifecycle     *Lifecycle `json:"lifecycle,omitempty" doc:"Replaces the source's lifecycle, ttl and expires"`
	IncludeDrives bool       `json:"includeDrives,omitempty" doc:"Fork the mounted drives instead of sharing them"`

	Port         int    `json:"port,omitempty" doc:"For applications"`
	Prefix       string `json:"prefix,omitempty" doc:"For applications"`
	CustomDomain string `json:"customDomain,omitempty" doc:"For applications"`
	Traffic      int    `json:"traffic,omitempty" doc:"For applications"`
}

// SandboxForked is the result of a fork. It names the new volumes and drives.
type SandboxForked struct {
	Name       string `json:"name"`
	Type       string `json:"type"`
	SnapshotID string `json:"snapshotId" doc:"Empty for a fork of the present state"`
	SavedContents
}

func (in *SandboxFork) check() error {
	if in.TargetType == "application" {
		return api.NotImplemented("applications", "set targetType to sandbox")
	}
	if in.Port != 0 || in.Traffic != 0 || in.Prefix != "" || in.CustomDomain != "" {
		return errs.Invalidf("port, prefix, customDomain and traffic apply only to applications; remove them, and create a preview of the fork")
	}
	return object.CheckName("sandbox", in.TargetName)
}

func (s *Snapshots) forkSandbox(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*SandboxFork)
	if in.SnapshotID != "" {
		_, snap, err := s.findOfSandbox(ctx, req, in.SnapshotID)
		if err != nil {
			return nil, err
		}
		return s.forkStored(ctx, req, snap)
	}
	source, snap, err := s.planRunning(ctx, req.Workspace, req.Path["sandboxName"], "", in.IncludeDrives)
	if err != nil {
		return nil, err
	}
	snap.Spec.Internal = true
	defer s.hold(snap)()
	r, err := s.describeFork(ctx, req, snap)
	if err == nil {
		err = s.take(ctx, source, snap)
	}
	if err != nil {
		return nil, err
	}
	return s.createFork(ctx, r, snap)
}

func (s *Snapshots) forkSnapshot(ctx context.Context, req *api.Request) (any, error) {
	snap, err := s.find(ctx, req.Workspace, "", req.Path["snapshotName"])
	if err != nil {
		return nil, err
	}
	if id := req.Body.(*SandboxFork).SnapshotID; id != "" && id != snap.Spec.ID && id != snap.Meta.DisplayName {
		return nil, errs.Invalidf("snapshotId names another snapshot than the path; remove it")
	}
	return s.forkStored(ctx, req, snap)
}

func (s *Snapshots) forkStored(ctx context.Context, req *api.Request, snap *snapshot) (*SandboxForked, error) {
	if req.Body.(*SandboxFork).IncludeDrives && !snap.Spec.WithDrives {
		return nil, errs.Invalidf("snapshot %s was taken without drives, so they cannot be forked; take one that includes them", snap.Meta.DisplayName)
	}
	defer s.hold(snap)()
	if err := s.checkUsable(ctx, snap); err != nil {
		return nil, err
	}
	if err := s.checkDrives(ctx, snap); err != nil {
		return nil, err
	}
	r, err := s.describeFork(ctx, req, snap)
	if err != nil {
		return nil, err
	}
	return s.createFork(ctx, r, snap)
}

// describeFork checks a request, and returns the record of the new sandbox.
func (s *Snapshots) describeFork(ctx context.Context, req *api.Request, snap *snapshot) (*resource, error) {
	in := req.Body.(*SandboxFork)
	if err := in.check(); err != nil {
		return nil, err
	}
	r := &resource{Workspace: req.Workspace, Name: in.TargetName, Phase: Deploying, Spec: snap.Spec.Sandbox}
	(&object.Metadata{Labels: snap.Meta.Labels}).Apply(&r.Meta, req.Principal)
	disownForks(r)
	spec := &r.Spec
	spec.startFrom(snap)
	spec.IsFork = true
	overridden := func(old Env) bool {
		return slices.ContainsFunc(in.Envs, func(e Env) bool { return e.Name == old.Name })
	}
	spec.Envs = append(slices.DeleteFunc(slices.Clone(spec.Envs), overridden), unmask(in.Envs, spec.Envs)...)
	if l := in.Lifecycle; l != nil {
		spec.TTL, spec.Expires, spec.Policies, spec.Retention = "", "", l.ExpirationPolicies, l.TerminatedRetention
	}
	spec.Volumes = slices.Clone(spec.Volumes)
	for i, m := range spec.Volumes {
		if m.EphemeralMiB == 0 {
			spec.Volumes[i].Name = snap.Spec.forkName(m.Name, r.Name)
		}
	}
	if err := errors.Join(spec.check(), updateForks(r)); err != nil {
		return r, err
	}
	if err := spec.checkUnexpired(); err != nil {
		return r, err
	}
	if err := s.checkForkNames(ctx, r, snap); err != nil {
		return r, err
	}
	return r, s.sandboxes.assignSource(ctx, r)
}

// checkForkNames refuses a fork whose sandbox, volumes or drives cannot have their names.
func (s *Snapshots) checkForkNames(ctx context.Context, r *resource, snap *snapshot) error {
	old, err := s.sandboxes.current(ctx, r.Workspace, r.Name)
	if err == nil && old.Deleted == nil && old.Phase != Terminated {
		return exists(old)
	}
	err = ignoreNotExist(err)
	for _, m := range r.Spec.Volumes {
		if m.EphemeralMiB != 0 {
			continue
		}
		_, found := s.store.Catalog.Get(ctx, volumeRef(r.Workspace, "", m))
		if found == nil {
			found = errs.E("", errs.Exist, "volume "+m.Name+" already exists", nil)
		}
		if err == nil {
			err = errors.Join(object.CheckName("volume", m.Name), ignoreNotExist(found))
		}
	}
	for _, drive := range snap.Spec.drives() {
		if err == nil {
			err = s.drives.CheckFreeName(ctx, r.Workspace, snap.Spec.forkName(drive, r.Name))
		}
	}
	if errs.Is(err, errs.Exist) || errs.Is(err, errs.Invalid) {
		return errs.E("", errs.KindOf(err), api.PublicText(err), nil).WithHint("the fork's volumes and drives are named after it, so give it another name")
	}
	return err
}

func (s *Snapshots) createFork(ctx context.Context, r *resource, snap *snapshot) (_ *SandboxForked, err error) {
	for made := (*resource)(nil); made == nil; {
		if made, err = s.sandboxes.place(ctx, r, false); err != nil {
			return nil, sandboxError(r, err)
		}
	}
	out := &SandboxForked{Name: r.Name, Type: "sandbox", SavedContents: snap.Spec.contents()}
	if !snap.Spec.Internal {
		out.SnapshotID = snap.Spec.ID
	}
	for _, names := range [][]string{out.Volumes, out.Drives} {
		for i := range names {
			names[i] = snap.Spec.forkName(names[i], r.Name)
		}
	}
	return out, nil
}
