package drive

import (
	"context"
	"errors"

	"agentdrive/metaserver/meta"
)

// Versions offers snapshots and forks to other services, which act for a member of the workspace.
type Versions struct{ s *Service }

// Versions returns those of the service's drives.
func (s *Service) Versions() Versions { return Versions{s} }

// Snapshot takes a snapshot of a drive.
func (v Versions) Snapshot(ctx context.Context, workspace, drive, snapshot string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err == nil {
		_, err = v.s.Meta.CreateSnapshot(ctx, d.Name, snapshot, "")
	}
	return err
}

// CheckSnapshot returns errs.NotExist unless the drive has the snapshot.
func (v Versions) CheckSnapshot(ctx context.Context, workspace, drive, snapshot string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err == nil {
		_, err = v.s.Cluster.Find(ctx, d.Name+"@"+snapshot)
	}
	return err
}

// DeleteSnapshot deletes a snapshot and ends its mounts. An expired fork goes with the last snapshot that holds it.
func (v Versions) DeleteSnapshot(ctx context.Context, workspace, drive, snapshot string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err == nil {
		err = v.s.Meta.DeleteSnapshot(ctx, d.Name, snapshot, true)
	}
	if err == nil {
		_, err = v.s.expire(ctx, workspace, drive)
	}
	return err
}

// Prune deletes the snapshots that choose selects from all, oldest first. Mounted ones stay, with an error.
func (v Versions) Prune(ctx context.Context, workspace, drive string, choose func([]string) []string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err != nil {
		return err
	}
	family, err := v.s.Meta.History(ctx, d.Name, false)
	if err != nil {
		return err
	}
	var names []string
	for _, s := range family.Snapshots {
		names = append(names, s.Name)
	}
	for _, name := range choose(names) {
		err = errors.Join(err, v.s.Meta.DeleteSnapshot(ctx, d.Name, name, false))
	}
	return err
}

// CheckRollback returns errs.Busy if others than a workload use files that a rollback would replace.
func (v Versions) CheckRollback(ctx context.Context, workspace, drive, snapshot, workload string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err != nil {
		return err
	}
	return v.s.Meta.CheckRollback(ctx, d.Name, snapshot, meta.Tokens{Labels: map[string]string{meta.LabelBearer: workload}})
}

// Rollback returns a drive to a snapshot, and keeps the state that it replaces in the snapshot undo.
func (v Versions) Rollback(ctx context.Context, workspace, drive, snapshot, undo string, force bool) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err != nil {
		return err
	}
	return v.s.Meta.RollbackWithUndo(ctx, d.Name, meta.SnapshotCall{Name: snapshot, Force: force}, undo)
}

// CheckFreeName says why no drive of this name can be created.
func (v Versions) CheckFreeName(ctx context.Context, workspace, name string) error {
	return v.s.checkFreeName(ctx, workspace, name)
}

// Fork creates target from a snapshot, with the drive's permissions.
func (v Versions) Fork(ctx context.Context, workspace, drive, snapshot, target string) error {
	d, err := v.s.Find(ctx, workspace, drive)
	if err == nil {
		err = v.CheckFreeName(ctx, workspace, target)
	}
	if err == nil {
		_, err = v.s.Meta.Fork(ctx, d.Name+"@"+snapshot, v.s.ClusterName(workspace, target))
	}
	if err == nil {
		_, err = v.s.get(ctx, workspace, target) // creates its record
	}
	return err
}

// DeleteFork deletes a drive only if it was forked at a snapshot of this name.
func (v Versions) DeleteFork(ctx context.Context, workspace, fork, snapshot string) error {
	r, err := v.s.get(ctx, workspace, fork)
	if err != nil || r.Status.Origin.Snapshot != snapshot {
		return err
	}
	return v.s.removeExactly(ctx, r)
}
