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
	labels := forkLabels(w, more)
	// A canceled call could still create its fork after End has looked for it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forkLimit)
	defer cancel()
	for _, m := range set.Mounts {
		if err := f.create(ctx, w, m, labels); err != nil {
			return cannotFork(m, err)
		}
	}
	return nil
}

func forkLabels(w Workload, more map[string]string) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, w.Labels)
	maps.DeleteFunc(labels, func(name, _ string) bool { return ownfork.IsSetting(name) })
	maps.Copy(labels, more)
	labels["agentdrive-"+w.Type] = w.Name
	return labels
}

// creator is the CreatedBy of a workload's own forks.
func creator(w Workload) string { return w.Type + "/" + w.Name }

// create records the owner before the fork exists, so that End recognizes the fork after any crash.
func (f OwnForks) create(ctx context.Context, w Workload, m ownfork.ForkMount, labels map[string]string) error {
	s := f.Drives
	r, err := s.get(ctx, w.Workspace, m.Name)
	if err == nil && r.Meta.CreatedBy != creator(w) {
		return errs.E("", errs.Exist, "another drive has the name "+m.Name, nil)
	} else if !errs.Is(err, errs.NotExist) {
		return err
	}
	name, _, _ := meta.SplitSnapshot(m.From)
	parent, err := s.get(ctx, w.Workspace, name)
	if err != nil {
		return err
	}
	planned := &resource{Workspace: w.Workspace, Name: m.Name, Phase: deploying}
	planned.Meta.Labels, planned.Meta.CreatedBy = labels, creator(w)
	planned.Status.ForkFrom, planned.Status.Origin.Drive = s.info(parent).Name+m.From[len(name):], parent.Status.Drive
	_, err = s.forkAsPlanned(ctx, planned)
	return err
}

// End deletes the forks, or starts the time for which they are kept. A fork that has a lifetime already keeps that,
// and another drive that has taken a fork's name stays.
func (f OwnForks) End(ctx context.Context, w Workload, set ownfork.Set) error {
	for _, m := range set.Mounts {
		r, err := f.Drives.get(ctx, w.Workspace, m.Name)
		lost := isLost(err)
		if lost {
			r, err = f.Drives.Drives.Get(ctx, w.Workspace, m.Name)
		}
		switch {
		case err != nil || r.Meta.CreatedBy != creator(w):
		case lost:
			err = f.Drives.removeExactly(ctx, r)
		case !r.Spec.Kept && r.Spec.Expires.IsZero():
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
	_, err := f.Drives.Drives.Update(ctx, r.Workspace, r.Name, func(now *resource) error {
		if now.UID == r.UID && !now.Spec.Kept {
			now.Spec.Expires = cmp.Or(now.Spec.Expires, time.Now().UTC().Add(keep))
		}
		return nil
	})
	return err
}
