//go:build linux

package backupcmd

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/backup"
	"agentdrive/volumes"
)

const locationHelp = "a directory, or s3://BUCKET/PREFIX"

type restoreOptions struct {
	driveRestoreOptions
	volumeRestoreOptions
	backup, key                       string
	listOnly, verifyOnly, skipDamaged bool

	backupGiven, keyGiven, listOnlyGiven, verifyOnlyGiven, skipDamagedGiven bool
}

type backupOptions struct {
	key                                          string
	verify, noEncryption, keyGiven, generatedKey bool
	includeBuckets                               bool
}

// maintenanceFlags returns a command's own flags and those for reaching the cluster.
func maintenanceFlags(in *cli.Input, own ...cli.Flag) []cli.Flag {
	for i := range own {
		own[i].NoEnv = true
	}
	return append(own, in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TimeoutFlag("each request to a server"))
}

func backupCommand(in *cli.Input) *cli.Command {
	o := new(backupOptions)
	return &cli.Command{
		Name: "backup", Run: o.runBackup, Summary: "back up a running cluster",
		Help: `Copies all drives, volumes and API records, each as of one moment, while the cluster stays in
use. Blocks that DEST already has are not copied again.

Backups are compressed and encrypted only with a key that you supply: --backup-key, or in a new destination --key,
unless that is in a data directory. KEEP A COPY OF THE KEY ELSEWHERE: they cannot be restored without it.
A destination that has encrypted backups stays encrypted.

For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL for a service other than Amazon's.`,
		Args: []cli.Arg{{Name: "DEST", Help: locationHelp}},
		Flags: append(maintenanceFlags(in,
			cli.Flag{Name: "verify", To: cli.BoolVar(&o.verify), Help: "also read the blocks that DEST already has, and replace damaged ones"},
			cli.Flag{Name: "include-buckets", To: cli.BoolVar(&o.includeBuckets), Help: "also copy the data that imported drives read from their buckets"},
			cli.Flag{
				Name: "backup-key", To: cli.StringVar(&o.key), Given: &o.keyGiven, Value: "FILE",
				Help: `encrypt with this file from "agentdrive key", also in a destination that was unencrypted`,
			},
			cli.Flag{Name: "no-encryption", To: cli.BoolVar(&o.noEncryption), Help: "neither encrypt nor compress the backups in a new destination"}),
			cli.Flag{Name: "generated-key", To: cli.BoolVar(&o.generatedKey), Help: "--key may be lost with the cluster, so encrypt no new destination with it"}),
		Examples: []cli.Example{
			{Line: "agentdrive backup /srv/backup"},
			{Line: "agentdrive backup s3://backups/agentdrive"},
		},
	}
}

func restoreCommand(in *cli.Input) *cli.Command {
	o := new(restoreOptions)
	return &cli.Command{
		Name: "restore", Run: o.runRestore, Summary: "restore a backup into a new cluster, or one drive or volume into any",
		Help: `The new cluster must be running, without a control plane, and must never have been used.
It can have a different number of servers. An interrupted restore resumes when you run it again.

With --drive, files are copied into a cluster that is in use, and the drive is created if it is missing. Nothing
is deleted, and nothing is overwritten without --existing overwrite. With --volume, one volume is created there.`,
		Args: []cli.Arg{{Name: "SRC", Help: locationHelp}},
		Flags: maintenanceFlags(in, append(append(o.flags(), o.volumeFlags()...),
			cli.Flag{Name: "backup-key", To: cli.StringVar(&o.key), Given: &o.keyGiven, Value: "FILE", Help: "key that the backup was made with (default: the cluster key)"},
			cli.Flag{Name: "backup", To: cli.StringVar(&o.backup), Given: &o.backupGiven, Value: "ID", Help: "backup to use (default: the newest complete one)"},
			cli.Flag{Name: "list", To: cli.BoolVar(&o.listOnly), Given: &o.listOnlyGiven, Help: "list the backups instead of restoring"},
			cli.Flag{
				Name: "verify-only", To: cli.BoolVar(&o.verifyOnly), Given: &o.verifyOnlyGiven,
				Help: "read the backup and name all damaged files instead of restoring",
			},
			cli.Flag{
				Name: "skip-damaged", To: cli.BoolVar(&o.skipDamaged), Given: &o.skipDamagedGiven,
				Help: `go on if blocks in the backup are damaged; "agentdrive fsck" then names the affected files`,
			})...),
		Examples: []cli.Example{
			{Line: "agentdrive restore /srv/backup --data new", Does: `after "agentdrive up --detach --no-controlplane --data new"`},
			{Line: "agentdrive restore /srv/backup --drive demo --path /src --to demo:/src.old"},
			{Line: "agentdrive restore /srv/backup --volume db --to db-old"},
			{Line: "agentdrive restore s3://backups/agentdrive --verify-only"},
		},
	}
}

func maintenanceConfig(in *cli.Input) (cfg backup.Cluster, err error) {
	cfg.Network, cfg.Timeout = rpc.TCP{}, in.Timeout
	if cfg.Servers, err = cli.Servers(in); err == nil {
		cfg.Key, err = cli.ClusterKey(in)
	}
	return cfg, err
}

func (o *backupOptions) runBackup(ctx context.Context, a *cli.App, in *cli.Input) error {
	cfg, err := maintenanceConfig(in)
	if err != nil {
		return err
	}
	repository, err := backup.Open(ctx, in.Args[0])
	if err != nil {
		return err
	}
	if err := o.setKey(in, repository); err != nil {
		return err
	}
	repository.Waiting = func() { a.Note("waiting for a prune to stop; that takes up to 3 minutes if it was killed") }
	repository.Progress, repository.IncludeBuckets = meter.Bytes(a, "backed up"), o.includeBuckets
	r, err := repository.Backup(ctx, cfg, o.verify)
	if err != nil {
		return a.Explain(in, err)
	}
	if r.NewKey || r.Encrypted() && o.generatedKey && !o.keyGiven {
		a.Note("keep a copy of %s on another host: the backup is encrypted, and cannot be restored without it", r.KeyFile)
	} else if !r.Encrypted() && !o.noEncryption {
		a.Note("this backup is NOT encrypted; to encrypt the next, create a key with `agentdrive key FILE`, keep a copy, and pass --backup-key FILE")
	}
	if r.KeyChanged && !o.keyGiven {
		a.Note("agentdrive: warning: this backup opens with the cluster key, unlike the previous one; "+
			"if you forgot --backup-key, back up again with it, delete backups/%s in the destination, and prune", r.ID)
	}
	if r.BucketBytes > 0 {
		a.Note("agentdrive: warning: %s; add --include-buckets to copy them too", describeBuckets(&r.Manifest))
	}
	if r.LeftOut > 0 {
		a.Note("agentdrive: warning: %s without an intact copy left out, which no file has; `agentdrive fsck` names the forks that keep them", display.Plural(r.LeftOut, "block"))
	}
	if r.Archived > 0 {
		a.Note("agentdrive: warning: the bucket had archived %d blocks, which were copied again; "+
			"remove the lifecycle rule, or backups become unreadable until they are restored from the archive", r.Archived)
	}
	if !r.Expires.IsZero() {
		a.Note("agentdrive: warning: a lifecycle rule of the bucket deletes this backup from %s on", r.Expires.UTC().Format(time.RFC3339))
	}
	return a.Result(r, "backup %s is complete: %s in blocks, %s copied", r.ID, humanize.IBytes(r.Bytes), humanize.IBytes(r.CopiedBytes))
}

// describeBuckets says what a backup lacks because it is only in users' buckets.
func describeBuckets(m *backup.Manifest) string {
	return fmt.Sprintf("%s of imported drives are not in the backup, but only in %s", humanize.IBytes(m.BucketBytes), display.QuotePath(strings.Join(m.Buckets, ", ")))
}

func (o *restoreOptions) runRestore(ctx context.Context, a *cli.App, in *cli.Input) error {
	switch {
	case o.listOnlyGiven && o.verifyOnlyGiven:
		return cli.Usage("--list cannot be combined with --verify-only")
	case o.listOnlyGiven && o.backupGiven:
		return cli.Usage("--list cannot be combined with --backup")
	case o.listOnlyGiven && o.skipDamagedGiven:
		return cli.Usage("--list cannot be combined with --skip-damaged")
	case o.verifyOnlyGiven && o.skipDamagedGiven:
		return cli.Usage("--verify-only cannot be combined with --skip-damaged")
	}
	if err := o.checkDriveFlags(); err != nil {
		return err
	}
	repository, err := backup.Open(ctx, in.Args[0])
	if err != nil {
		return err
	}
	if o.listOnly {
		return listBackups(ctx, a, repository)
	}
	m, err := repository.Find(ctx, o.backup)
	if err != nil {
		return err
	}
	if repository.Key, err = o.findKey(a, in, m); err != nil {
		return err
	}
	if o.driveGiven {
		return o.restoreDrive(ctx, a, in, repository, m)
	}
	if o.volumeGiven {
		return o.restoreVolume(ctx, a, in, repository, m)
	}
	if o.verifyOnly {
		return verifyBackup(ctx, a, repository, m)
	}
	cfg, err := maintenanceConfig(in)
	if err != nil {
		return errs.E("", errs.Other, "", err).
			WithHint("first start the new cluster with `agentdrive up --detach --no-controlplane --data NEW`, then pass --data NEW")
	}
	sameKey := cfg.Key != nil && hex.EncodeToString(cfg.Key.Public()) == m.PublicKey
	a.Note("restoring backup %s", m.ID)
	repository.Progress = meter.Bytes(a, "restored")
	skipped, err := repository.Restore(ctx, m, cfg, o.skipDamaged)
	if errs.Is(err, errs.NotEmpty) {
		return errs.E("", errs.Other, "", err).WithHint(errs.HintOf(err) + ", or with `agentdrive setup` without --controlplane")
	} else if err != nil {
		return a.Explain(in, err)
	}
	if err := releaseOriginal(ctx, a, in, cfg); err != nil {
		return err
	}
	if m.BucketBytes > 0 {
		a.Note("%s; give the chunk servers the credentials to read them", describeBuckets(m))
	}
	if !sameKey {
		a.Note("the new cluster has a different key: old tokens are invalid, and the variables of agents and functions must be deployed again")
	}
	if skipped > 0 {
		return errs.E("", errs.Corrupt, fmt.Sprintf("backup %s was restored without its damaged blocks (%d)", m.ID, skipped), nil).
			WithHint("`agentdrive fsck` names the affected files")
	}
	return a.Result(struct {
		*backup.Manifest
		SameKey bool `json:"same_key"`
	}{m, sameKey}, "restored backup %s: %s in blocks", m.ID, humanize.IBytes(m.Bytes))
}

func verifyBackup(ctx context.Context, a *cli.App, repository *backup.Repository, m *backup.Manifest) error {
	repository.Progress, repository.Label = meter.Bytes(a, "verified"), volumes.LabelDrive
	if err := repository.Verify(ctx, m); err != nil {
		return err
	}
	if m.BucketBytes > 0 {
		a.Note("%s, and were not checked", describeBuckets(m))
	}
	locked := m.Encrypted() && repository.Key.Secret == nil
	if locked {
		a.Note("agentdrive: warning: the backup's key is not here, so only checksums were compared; a restore needs --backup-key FILE")
	}
	return a.Result(struct {
		*backup.Manifest
		KeyMissing bool `json:"key_missing,omitempty"`
	}{m, locked}, "backup %s is intact", m.ID)
}

func listBackups(ctx context.Context, a *cli.App, repository *backup.Repository) error {
	entries, err := repository.List(ctx)
	if err != nil {
		return err
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "ID\tSTATE\tDRIVES\tSIZE\tCLUSTER\tKEY")
	for _, e := range entries {
		details := "-\t-\t-\t-"
		if m := e.Manifest; m != nil {
			details = fmt.Sprintf("%d\t%s\t%s\t%s", m.Drives, humanize.IBytes(m.Bytes), m.Cluster, cmp.Or(m.KeyID, "none"))
		}
		fmt.Fprintf(w, "\n%s\t%s\t%s", e.ID, e.State, details)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return a.Result(entries, "%s", text.String())
}
