package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/statestore"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/disks"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// DriveVersions snapshots and forks drives; see drive.Versions.
type DriveVersions interface {
	Snapshot(ctx context.Context, workspace, drive, snapshot string) error
	CheckSnapshot(ctx context.Context, workspace, drive, snapshot string) error
	DeleteSnapshot(ctx context.Context, workspace, drive, snapshot string) error
	Prune(ctx context.Context, workspace, drive string, choose func([]string) []string) error
	CheckRollback(ctx context.Context, workspace, drive, snapshot, workload string) error
	Rollback(ctx context.Context, workspace, drive, snapshot, undo string, force bool) error
	CheckFreeName(ctx context.Context, workspace, name string) error
	Fork(ctx context.Context, workspace, drive, snapshot, target string) error
	DeleteFork(ctx context.Context, workspace, fork, snapshot string) error
}

// tag names the snapshots of drives and persistent volumes that belong to this one.
func (s *snapshotSpec) tag() string { return ownfork.SnapshotTag(s.ID) }

// volumeCopy is the fork of the sandbox's ith volume, which outlives that volume.
func (s *snapshotSpec) volumeCopy(i int) volumes.Ref {
	return statestore.Ref(s.ID, fmt.Sprint("volume-", i))
}

// drives lists those that the snapshot includes.
func (s *snapshotSpec) drives() (names []string) {
	for _, m := range s.Mounts {
		if _, _, immutable := meta.SplitSnapshot(m.Drive); s.WithDrives && !immutable && !slices.Contains(names, m.Drive) {
			names = append(names, m.Drive)
		}
	}
	return names
}

// rollsBack reports whether a sandbox that returns to the snapshot takes a persistent volume
// with it. Saved memory has a cache of the filesystem, and needs exactly the same blocks.
func (s *snapshotSpec) rollsBack(m node.VolumeMount) bool {
	return m.EphemeralMiB == 0 && (s.Saved.Memory || !s.Internal && !m.ReadOnly)
}

func volumeRef(workspace, instance string, m node.VolumeMount) volumes.Ref {
	if m.EphemeralMiB != 0 {
		workspace = disks.EphemeralWorkspace(instance)
	}
	return volumes.Ref{Workspace: workspace, Name: m.Name}
}

// forkName is the name of a sandbox's fork of a drive or volume. The fork of a fork
// replaces the suffix where that is unambiguous, so that names do not grow with each generation.
func (s *snapshotSpec) forkName(name, sandbox string) string {
	stem, all := strings.TrimSuffix(name, "-"+s.Source), s.contents()
	if s.Sandbox.IsFork && !slices.Contains(all.Volumes, stem) && !slices.Contains(all.Drives, stem) {
		name = stem
	}
	return s.Sandbox.Forks.Shorten(name, 1+len(sandbox)) + "-" + sandbox
}

// forkCreator marks the volumes that were made for r.
func forkCreator(r *resource) string { return holderName(r) + ":" + r.UID }

// captureStorage captures the volumes and drives of a paused instance. It names a
// writable volume whose filesystem the host has not frozen, if there is one.
func (s *Snapshots) captureStorage(ctx context.Context, snap *snapshot, instance string) (unfrozen string, err error) {
	for i, m := range snap.Spec.Sandbox.mounts() {
		ref, at := volumeRef(snap.Workspace, instance, m), ""
		if m.EphemeralMiB == 0 {
			at = snap.Spec.tag()
			if _, err := s.store.Catalog.Snapshot(ctx, ref, at); err != nil {
				return "", err
			}
		}
		_, consistency, err := s.store.Catalog.Fork(ctx, ref, snap.Spec.volumeCopy(i), volumes.ForkOptions{At: at})
		if err != nil {
			return "", err
		}
		if consistency == volumes.TakenLive && !m.ReadOnly {
			unfrozen = m.Name
		}
	}
	for _, drive := range snap.Spec.drives() {
		if err := s.drives.Snapshot(ctx, snap.Workspace, drive, snap.Spec.tag()); err != nil {
			return "", err
		}
	}
	return unfrozen, nil
}

// deleteStorage deletes all that a snapshot has in the cluster.
func (s *Snapshots) deleteStorage(ctx context.Context, snap *snapshot) error {
	err := s.store.Delete(ctx, snap.Spec.ID)
	for _, m := range snap.Spec.Sandbox.Volumes {
		if m.EphemeralMiB == 0 {
			err = errors.Join(err, ignoreNotExist(s.store.Catalog.DeleteSnapshot(ctx, volumeRef(snap.Workspace, "", m), snap.Spec.tag())))
		}
	}
	for _, drive := range snap.Spec.drives() {
		err = errors.Join(err, ignoreNotExist(s.drives.DeleteSnapshot(ctx, snap.Workspace, drive, snap.Spec.tag())))
	}
	return err
}

func errIncomplete(snap *snapshot, kind, name string) *errs.Error {
	return errs.E("", errs.Busy, fmt.Sprintf("snapshot %s needs %s %s@%s, which was deleted", snap.Meta.DisplayName, kind, name, snap.Spec.tag()), nil)
}

func (s *Snapshots) checkDrives(ctx context.Context, snap *snapshot) error {
	for _, drive := range snap.Spec.drives() {
		if err := s.drives.CheckSnapshot(ctx, snap.Workspace, drive, snap.Spec.tag()); errs.Is(err, errs.NotExist) {
			return errIncomplete(snap, "drive", drive)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// checkRollback finds out, before a sandbox is stopped, whether its storage can return to a snapshot.
func (s *Snapshots) checkRollback(ctx context.Context, snap *snapshot) error {
	for _, m := range snap.Spec.Sandbox.Volumes {
		if !snap.Spec.rollsBack(m) {
			continue
		}
		list, err := s.store.Catalog.Snapshots(ctx, volumeRef(snap.Workspace, "", m))
		if !slices.ContainsFunc(list, func(v volumes.Snapshot) bool { return v.Name == snap.Spec.tag() }) {
			return cmp.Or[error](ignoreNotExist(err), errIncomplete(snap, "volume", m.Name).WithHint("fork the snapshot instead"))
		}
	}
	return s.checkDrives(ctx, snap)
}

// checkDrivesUnused finds out, before r is stopped, whether others use the files that its restore replaces.
func (s *Snapshots) checkDrivesUnused(ctx context.Context, r *resource, snap *snapshot) error {
	for _, drive := range snap.Spec.drives() {
		if err := s.drives.CheckRollback(ctx, r.Workspace, drive, snap.Spec.tag(), instance(r, r.Status.Instance)); err != nil {
			return err
		}
	}
	return nil
}

// prepareStorage forks or rolls back the storage of r's next instance, and returns its drive mounts.
func (s *Snapshots) prepareStorage(ctx context.Context, r *resource, snap *snapshot) (_ []node.DriveMount, err error) {
	isFork := r.UID != snap.Spec.SourceUID
	drives, mounts := snap.Spec.drives(), slices.Clone(snap.Spec.Mounts)
	for _, drive := range drives { // first, since they may be in use
		if isFork {
			err = s.drives.Fork(ctx, r.Workspace, drive, snap.Spec.tag(), snap.Spec.forkName(drive, r.Name))
		} else {
			err = s.drives.Rollback(metaclient.WithAuthor(ctx, "sandbox/"+r.Name), r.Workspace, drive, snap.Spec.tag(), undoOf(r), r.Spec.From.Force)
		}
		if err != nil {
			return nil, err
		}
	}
	for i, m := range r.Spec.mounts() {
		ref := volumeRef(r.Workspace, instance(r, r.Status.Instance+1), m)
		_, err := s.store.Catalog.Get(ctx, ref)
		if isFork || m.EphemeralMiB != 0 {
			_, _, err = s.store.Catalog.Fork(ctx, snap.Spec.volumeCopy(i), ref, volumes.ForkOptions{Meta: volumes.Meta{CreatedBy: forkCreator(r)}})
		} else if errs.Is(err, errs.NotExist) {
			err = s.recoverVolume(ctx, r, snap, i)
		} else if snap.Spec.rollsBack(m) {
			_, err = s.store.Catalog.RollbackWithUndo(ctx, ref, snap.Spec.tag(), undoOf(r))
		}
		if err != nil {
			return nil, err
		}
	}
	for i, m := range mounts {
		if isFork && slices.Contains(drives, m.Drive) {
			mounts[i].Drive = snap.Spec.forkName(m.Drive, r.Name)
		}
	}
	return mounts, nil
}

// recoverVolume brings back r's ith volume, which the operator can delete while r is archived.
func (s *Snapshots) recoverVolume(ctx context.Context, r *resource, snap *snapshot, i int) error {
	ref := volumeRef(r.Workspace, "", r.Spec.Volumes[i])
	if _, _, err := s.store.Catalog.Fork(ctx, snap.Spec.volumeCopy(i), ref, volumes.ForkOptions{}); err != nil {
		return err
	}
	r.Note(kernel.Event{Type: "restore", Status: Deploying, Message: "volume " + ref.Name + " had been deleted, and was created again from the saved state"})
	_, err := s.store.Catalog.Snapshot(ctx, ref, snap.Spec.tag()) // for a repeated start
	return err
}

// discardStorage deletes the forks that prepareStorage made for an instance that has not started.
func (s *Snapshots) discardStorage(ctx context.Context, r *resource) error {
	snap, err := s.Records.Get(ctx, r.Workspace, r.Spec.From.Record)
	if err != nil {
		return ignoreNotExist(err)
	}
	isFork := r.UID != snap.Spec.SourceUID
	for _, m := range r.Spec.mounts() {
		v, err := s.store.Catalog.Get(ctx, volumeRef(r.Workspace, instance(r, r.Status.Instance+1), m))
		if err == nil && (m.EphemeralMiB != 0 || isFork && v.Meta.CreatedBy == forkCreator(r)) {
			_, err = s.store.Catalog.DeleteUnused(ctx, v)
		}
		if ignoreNotExist(err) != nil {
			return err
		}
	}
	if isFork {
		for _, drive := range snap.Spec.drives() {
			err = errors.Join(err, ignoreNotExist(s.drives.DeleteFork(ctx, r.Workspace, snap.Spec.forkName(drive, r.Name), snap.Spec.tag())))
		}
	}
	return err
}
