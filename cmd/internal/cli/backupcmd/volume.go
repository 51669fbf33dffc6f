//go:build linux

package backupcmd

import (
	"context"
	"fmt"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// volumeRestoreOptions are the flags of `restore --volume`.
type volumeRestoreOptions struct {
	volume, workspace           string
	volumeGiven, workspaceGiven bool
}

func (o *volumeRestoreOptions) volumeFlags() []cli.Flag {
	return []cli.Flag{
		{Name: "volume", To: cli.StringVar(&o.volume), Given: &o.volumeGiven, Value: "NAME", Help: "restore only this volume, or NAME@SNAPSHOT, as a new volume"},
		{Name: "workspace", To: cli.StringVar(&o.workspace), Given: &o.workspaceGiven, Value: "NAME", Default: "default", Help: "with --volume: its workspace"},
	}
}

// volumeRestore is one `restore --volume`.
type volumeRestore struct {
	from, to volumes.Ref
	at       string // a snapshot, or empty
	onDamage func(off uint64, length uint32)
	progress func(bytes uint64)
}

func (j *volumeRestore) run(ctx context.Context, c *volumes.Catalog, r *backup.Repository, m *backup.Manifest) (v *volumes.Volume, err error) {
	var saved volumes.Saved
	choose := func(records []meta.Record) (_ string, err error) {
		if saved, err = volumes.FindSaved(records, j.from, j.at); err != nil {
			return "", err
		}
		return saved.Drive(), nil
	}
	err = r.WithHiddenDrive(ctx, m, volumes.Kind+"/", choose, func(from *backup.Drive) (err error) {
		from.OnDamage = j.onDamage
		v, err = c.Restore(ctx, saved, from, j.to, j.progress)
		return err
	})
	return v, saved.Explain(err)
}

// volumeToRestore checks the flags of `restore --volume`.
func (o *restoreOptions) volumeToRestore() (job volumeRestore, err error) {
	name, at, isSnapshot := meta.SplitSnapshot(o.volume)
	ref := volumes.Ref{Workspace: o.workspace, Name: name}
	job = volumeRestore{from: ref, to: ref, at: at}
	if o.toGiven {
		job.to.Name = o.to
	}
	switch {
	case o.driveGiven || o.listOnlyGiven || o.verifyOnlyGiven || o.pathGiven:
		return job, cli.Usage("--volume cannot be combined with --drive, --path, --list or --verify-only")
	case o.existing != "" || o.force:
		return job, cli.Usage("a restore never changes an existing volume").WithHint("give another name with --to, or delete the volume first")
	}
	for _, ref := range []volumes.Ref{job.from, job.to} {
		if err := ref.Check(); err != nil {
			return job, err
		}
	}
	if isSnapshot {
		err = meta.CheckSnapshotName(at)
	}
	return job, err
}

func (o *restoreOptions) restoreVolume(ctx context.Context, a *cli.App, in *cli.Input, repository *backup.Repository, m *backup.Manifest) error {
	job, err := o.volumeToRestore()
	if err == nil {
		err = catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error { return checkNoVolume(ctx, c, job.to) })
	}
	if err != nil {
		return err
	}
	var copied, damaged uint64
	progress := meter.Bytes(a, "restored")
	job.progress = func(bytes uint64) { copied = bytes; progress(bytes) }
	if o.skipDamaged {
		job.onDamage = func(off uint64, length uint32) {
			damaged += uint64(length)
			a.Note("agentdrive: %d bytes at offset %d are damaged in the backup", length, off)
		}
	}
	c, err := catalog.Open(in) // the copy has no time limit
	if err != nil {
		return err
	}
	defer c.Close()
	v, err := job.run(ctx, c, repository, m)
	switch {
	case err != nil && ctx.Err() != nil:
		return errs.E("", errs.Canceled, "the restore was interrupted", nil).WithHint("repeat the command")
	case errs.Is(err, errs.Corrupt) && !o.skipDamaged:
		return errs.E("", errs.Other, "", err).WithHint("choose another backup, or add --skip-damaged to get zeros in place of damaged blocks")
	case err != nil:
		return err
	case damaged > 0:
		return errs.E("", errs.Corrupt, fmt.Sprintf("volume %s was restored with zeros in place of %s", v.Name, display.Size(damaged)), nil).
			WithHint("check its filesystem, or try another backup with --backup ID")
	}
	return a.Result(struct {
		Backup    string `json:"backup"`
		Workspace string `json:"workspace"`
		Volume    string `json:"volume"`
		Size      uint64 `json:"size"`
		Bytes     uint64 `json:"bytes"`
	}{m.ID, v.Workspace, v.Name, v.Spec.Size, copied}, "restored volume %s (%s) from backup %s, without its snapshots or tier policy", v.Name, display.Size(copied), m.ID)
}

func checkNoVolume(ctx context.Context, c *volumes.Catalog, ref volumes.Ref) error {
	switch v, err := c.Get(ctx, ref); {
	case errs.Is(err, errs.NotExist):
		return nil
	case err != nil:
		return err
	case v.Phase == volumes.PhaseCreating:
		return errs.E("", errs.Exist, "volume "+ref.Name+" is still being created", nil).WithHint("if an earlier restore was killed, delete the volume and repeat the command")
	}
	return errs.E("", errs.Exist, "volume "+ref.Name+" already exists", nil).WithHint("give another name with --to, or delete the volume first")
}
