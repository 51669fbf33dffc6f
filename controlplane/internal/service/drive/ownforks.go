package drive

import (
	"cmp"
	"context"
	"maps"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// forkLimit bounds the creation of a workload's forks.
const forkLimit = time.Minute

// OwnForks creates and ends the forks that belong to workloads. Each method can be repeated.
type OwnForks struct{ Drives *Service }

// Check refuses forks unless the workload could mount their sources for writing.
func (f OwnForks) Check(ctx context.Context, w Workload, set ownfork.Set) error {
	for _, m := range set.Mounts {
		if err := f.Drives.checkLifetimesKnown(ctx); err != nil {
			return err
		}
		name, _, _ := meta.SplitSnapshot(m.From)
		parent, err := f.Drives.get(ctx, w.Workspace, name)
		if err == nil {
			_, err = f.Drives.accessOf(w, parent, access{path: m.DrivePath, mode: meta.ReadWrite})
		}
		if err != nil {
			return cannotFork(m, err)
		}
	}
	return nil
}

// cannotFork treats a missing source as a mistake in the request. Callers would take errs.NotExist for a missing image or workload.
func cannotFork(m ownfork.ForkMount, err error) error {
	kind := errs.KindOf(err)
	if kind == errs.NotExist {
		kind = errs.Invalid
	}
	return errs.E("", kind, "cannot fork "+m.From+": "+api.PublicText(err), nil)
}

// Create makes the forks that are missing. They get the workload's labels, and those in more.
func (f OwnForks) Create(ctx context.Context, w Workload, set ownfork.Set, more map[string]string) error {
	if err := f.Check(ctx, w, set); err != nil {
		return err
	}
	labels := map[string]string{}
	maps.Copy(labels, w.Labels)
	maps.DeleteFunc(labels, func(name, _ string) bool { return ownfork.IsSetting(name) })
	maps.Copy(labels, more)
	labels["agentdrive-"+w.Type] = w.Name
	// A canceled call could still create its fork after End has looked for it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit)
	defer cancel()
	s := f.Drives
	for _, m := range set.Mounts {
		parent, _, _ := meta.SplitSnapshot(m.From)
		name := s.ClusterName(w.Workspace, m.Name)
		d, err := s.Meta.Fork(ctx, s.ClusterName(w.Workspace, parent)+m.From[len(parent):], name)
		if errs.Is(err, errs.Exist) {
			d, err = s.Cluster.Find(ctx, name)
		}
		if err == nil {
			_, err = s.adoptWith(ctx, w.Workspace, m.Name, d, func(r *resource) { r.Meta.Labels, r.Meta.CreatedBy = labels, w.Type+"/"+w.Name })
		}
		if err != nil {
			return cannotFork(m, err)
		}
	}
	return nil
}

// End deletes the forks, or starts the time for which they are kept. A fork that has a lifetime already keeps that.
func (f OwnForks) End(ctx context.Context, workspace string, set ownfork.Set) error {
	for _, m := range set.Mounts {
		r, err := f.Drives.get(ctx, workspace, m.Name)
		if isLost(err) {
			err = f.Drives.remove(ctx, workspace, m.Name)
		} else if err == nil && !r.Spec.Kept && r.Spec.Expires.IsZero() {
			err = f.endAfter(ctx, r, set.Keep)
		}
		if err != nil && !errs.Is(err, errs.NotExist) {
			return err
		}
	}
	return nil
}

func (f OwnForks) endAfter(ctx context.Context, r *resource, keep time.Duration) error {
	if keep == 0 {
		if held, err := f.Drives.removeUnlessHeld(ctx, r); !held {
			return err
		}
	}
	_, err := f.Drives.Drives.Update(ctx, r.Workspace, r.Name, func(r *resource) error {
		r.Spec.Expires = cmp.Or(r.Spec.Expires, time.Now().UTC().Add(keep))
		return nil
	})
	return err
}
