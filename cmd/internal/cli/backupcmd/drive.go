//go:build linux

package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/inuse"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/filerestore"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
)

// driveRestoreOptions are the flags of `restore --drive`.
type driveRestoreOptions struct {
	drive, path, to, existing      string
	driveGiven, pathGiven, toGiven bool
	force                          bool
}

func (o *driveRestoreOptions) flags() []cli.Flag {
	return []cli.Flag{
		{Name: "drive", To: cli.StringVar(&o.drive), Given: &o.driveGiven, Value: "NAME", Help: "restore only the files of this drive, or of NAME@SNAPSHOT"},
		{Name: "path", To: cli.StringVar(&o.path), Given: &o.pathGiven, Value: "PATH", Help: "with --drive: only this file or directory"},
		{Name: "to", To: cli.StringVar(&o.to), Given: &o.toGiven, Value: "DRIVE[:/PATH]", Help: "where to put the files of --drive, or the name for --volume (default: as in the backup)"},
		{
			Name: "existing", To: cli.ChoiceVar(&o.existing, string(filerestore.Refuse), string(filerestore.Keep), string(filerestore.Overwrite)),
			Value: "ACTION", Help: "with --drive: what to do with files that exist (default: refuse, if they differ)",
		},
		{Name: "force", To: cli.BoolVar(&o.force), Help: "with --existing overwrite: also replace files that programs have locked or open for writing"},
	}
}

func (o *restoreOptions) checkDriveFlags() error {
	switch {
	case o.volumeGiven:
		_, err := o.volumeToRestore()
		return err
	case o.workspaceGiven:
		return cli.Usage("--workspace needs --volume")
	case !o.driveGiven && (o.pathGiven || o.toGiven || o.existing != ""):
		return cli.Usage("--path, --to and --existing need --drive")
	case o.force && filerestore.Existing(o.existing) != filerestore.Overwrite:
		return cli.Usage("--force needs --existing overwrite")
	case o.driveGiven && (o.listOnlyGiven || o.verifyOnlyGiven):
		return cli.Usage("--drive cannot be combined with --list or --verify-only")
	case o.driveGiven && o.drive == "", o.pathGiven && o.path == "", o.toGiven && o.to == "":
		return cli.Usage("--drive, --path and --to must not be empty")
	case slices.Contains(strings.Split(o.path, "/"), ".."):
		return cli.Usage("--path must not contain `..`")
	}
	return nil
}

func (o *restoreOptions) restoreDrive(ctx context.Context, a *cli.App, in *cli.Input, repository *backup.Repository, m *backup.Manifest) error {
	source, _, _ := meta.SplitSnapshot(o.drive)
	drive, dst, _ := strings.Cut(cmp.Or(o.to, source), ":")
	if meta.CheckDriveName(drive) != nil || meta.IsHiddenDrive(drive) {
		return cli.Usage("cannot restore to a drive named %.70q", drive).WithHint("write --to DRIVE or --to DRIVE:/PATH")
	}
	session, dst, err := drivepath.Resolve(ctx, a, in, drive+":"+cmp.Or(dst, o.path), meta.ReadWrite)
	if err != nil {
		return err
	}
	session.Dir, session.NeedsData = "(restore)", true
	job := &filerestore.Job{
		Src: path.Join("/", o.path), Dst: path.Clean(dst), Existing: cmp.Or(filerestore.Existing(o.existing), filerestore.Refuse),
		Progress: meter.Bytes(a, "restored"),
	}
	if o.skipDamaged {
		job.OnDamage = meter.FileErrors(a)
	}
	var r filerestore.Result
	err = repository.WithDrive(ctx, m, o.drive, func(from *backup.Drive) error {
		job.From = from
		if err := job.Check(); err != nil {
			return err
		}
		if err := ensureDrive(ctx, a, in, drive, from); err != nil {
			return err
		}
		return a.WithCluster(in, func(c cli.Cluster) error {
			if !o.force {
				job.CheckUnused = inuse.Checker(a, c.Metadata(), drive)
			}
			return a.WithSession(ctx, session, func(client *fuseclient.Client) (err error) {
				r, err = job.Run(ctx, client)
				return err
			})
		})
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return errs.E("", errs.Canceled, "the restore was interrupted", nil).WithHint("repeat the command to continue")
	case errs.Is(err, errs.Quota):
		return errs.E("", errs.Other, "", err).WithHint("raise the quota with `agentdrive drive set " + drive + "`, with --path for a directory's, and repeat the command")
	case err != nil:
		return err
	case r.Damaged > 0:
		return errs.E("", errs.Corrupt, fmt.Sprintf("restored %s, and left out %s", display.Plural(r.Restored, "file"), display.Plural(r.Damaged, "damaged file")), nil).
			WithHint("try another backup for those, with --backup ID --existing keep")
	}
	return a.Result(struct {
		Backup string `json:"backup"`
		Drive  string `json:"drive"`
		Path   string `json:"path"`
		filerestore.Result
	}{m.ID, drive, job.Dst, r}, "restored %s (%s) of backup %s to %s:%s; %d replaced, %d unchanged, %d kept",
		display.Plural(r.Restored, "file"), display.Size(r.Bytes), m.ID, drive, display.QuotePath(job.Dst), r.Replaced, r.Unchanged, r.Kept)
}

// ensureDrive creates a missing drive with the quota of the one in the backup.
func ensureDrive(ctx context.Context, a *cli.App, in *cli.Input, name string, like *backup.Drive) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		if _, err := c.CreateDrive(ctx, name); errs.Is(err, errs.Exist) {
			return nil
		} else if err != nil {
			return err
		}
		a.Note("created drive %s with the original's quota, but without its snapshots, other limits, settings, tier policy or API permissions", name)
		_, err := c.SetQuota(ctx, name, admin.Quota{MaxBytes: &like.MaxBytes, MaxFiles: &like.MaxFiles})
		return err
	})
}
