package platform

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// workloads finds running instances of every kind.
type workloads struct{ p *Platform }

func sandboxIdentity(r sandbox.Running) workload.Identity {
	return workload.Identity{ID: r.ID, Workspace: r.Workspace, Kind: "sandbox", Name: r.Name, Region: r.Region, Labels: r.Labels}
}

func driveUser(i workload.Identity) drive.Workload {
	return drive.Workload{ID: i.ID, Workspace: i.Workspace, Type: i.Kind, Name: i.Name, Region: i.Region, Labels: i.Labels}
}

func (w workloads) Find(ctx context.Context, s node.Spec) (drive.Workload, error) {
	r, err := w.p.sandboxes.Find(ctx, s)
	if errs.Is(err, errs.NotExist) {
		if i, err := w.p.runner.Find(ctx, s.ID); !errs.Is(err, errs.NotExist) {
			return driveUser(i), err
		}
	}
	return driveUser(sandboxIdentity(r)), err
}

func (w workloads) Running(ctx context.Context, workspace string) (all []drive.Workload, err error) {
	sandboxes, err := w.p.sandboxes.Running(ctx, workspace)
	if err != nil {
		return nil, err
	}
	for _, r := range sandboxes {
		all = append(all, driveUser(sandboxIdentity(r)))
	}
	instances, err := w.p.runner.List(ctx, workspace)
	for _, i := range instances {
		all = append(all, driveUser(i.Identity))
	}
	return all, err
}

// ownForks implements workload.Forks.
type ownForks struct{ drive.OwnForks }

func (f ownForks) Check(ctx context.Context, owner workload.Identity, set ownfork.Set) error {
	return f.OwnForks.Check(ctx, driveUser(owner), set)
}

func (f ownForks) Create(ctx context.Context, owner workload.Identity, set ownfork.Set, labels map[string]string) error {
	return f.OwnForks.Create(ctx, driveUser(owner), set, labels)
}

func (f ownForks) End(ctx context.Context, owner workload.Identity, set ownfork.Set) error {
	return f.OwnForks.End(ctx, driveUser(owner), set)
}

// overlays implements workload.Overlays.
type overlays struct{ *drive.Overlays }

func (o overlays) Check(ctx context.Context, who workload.Identity, want ownfork.Overlay) error {
	return o.Overlays.Check(ctx, driveUser(who), want)
}

func (o overlays) Start(ctx context.Context, owner string, who workload.Identity, want ownfork.Overlay, start func(*node.Overlay) error) error {
	return o.Overlays.Start(ctx, owner, driveUser(who), want, start)
}

func (o overlays) Commit(ctx context.Context, req *api.Request, owner string, who workload.Identity, s node.Spec, in ownfork.Commit) (ownfork.Committed, error) {
	return o.Overlays.Commit(ctx, req, owner, driveUser(who), s, in)
}

func (o overlays) CommitAtEnd(ctx context.Context, owner string, who workload.Identity, s node.Spec, want ownfork.Overlay, labels map[string]string) error {
	return o.Overlays.CommitAtEnd(ctx, owner, driveUser(who), s, want, labels)
}
