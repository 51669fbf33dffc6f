package filecmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/copying"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/transfer"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

type cpOptions struct {
	recursive, checksum, delete, dryRun, inheritOwner bool
	gitignore, dereference, dataDirs, force           bool
	exclude                                           []string
}

func cpCommand(in *cli.Input) *cli.Command {
	o := new(cpOptions)
	return &cli.Command{
		Name: "cp", Run: o.run, Summary: "copy files to, from and between drives, without a mount",
		Help: `Copies local paths to DRIVE:/PATH, the reverse, or from one DRIVE:/PATH to another.
With -r, the contents of a single SRC go into DST, whether or
not that exists. Of several sources, DIR becomes DST/DIR and DIR/ stands for its contents, as in rsync. A file goes
into DST if that is a directory or ends in a slash.

Keeps modes, modification times, links and holes. Unchanged files are skipped, except for small files that you name.
The copy waits through outages. Repeat the command to continue after an interrupt. When it succeeds, the copy is durable.
Within a drive, and between its forks and snapshots, copies share their data with the source.
Sockets, named pipes and devices in a directory are left out with a warning, and so are Agent Drive's data directories.
A copy that would take a commit off a git branch is refused; see ` + "`agentdrive drive branch`.",
		Args: []cli.Arg{
			{Name: "SRC", Many: true, Help: "local path, DRIVE:/PATH, DRIVE@SNAPSHOT:/PATH, or - for standard input"},
			{Name: "DST", Help: "DRIVE:/PATH, local path, or - for standard output; missing directories are created"},
		},
		Flags: append(drivepath.Flags(in),
			cli.Flag{Name: "recursive", Short: "r", To: cli.BoolVar(&o.recursive), NoEnv: true, Help: "copy a directory"},
			cli.Flag{Name: "checksum", Short: "c", To: cli.BoolVar(&o.checksum), NoEnv: true, Help: "skip a file if and only if its contents are equal"},
			cli.Flag{Name: "exclude", To: cli.ListVar(&o.exclude), Value: "PATTERN", NoEnv: true, Help: "neither copy nor delete what matches an rsync pattern (repeatable)"},
			cli.Flag{Name: "gitignore", To: cli.BoolVar(&o.gitignore), NoEnv: true, Help: "neither copy nor delete what git ignores"},
			cli.Flag{Name: "include-data-dirs", To: cli.BoolVar(&o.dataDirs), NoEnv: true, Help: "also copy or delete Agent Drive's data directories, which hold keys"},
			cli.Flag{Name: "dereference", Short: "L", To: cli.BoolVar(&o.dereference), NoEnv: true, Help: "copy the files and directories that symbolic links lead to"},
			cli.Flag{Name: "delete", To: cli.BoolVar(&o.delete), NoEnv: true, Help: "delete from the copied directories what the source lacks"},
			cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "copy even if that takes a commit off a git branch"},
			dryRunFlag(&o.dryRun),
			cli.Flag{Name: "inherit-owner", To: cli.BoolVar(&o.inheritOwner), NoEnv: true, Help: "give uploads the owner of their directory or of the old file, as root and API keys do"}),
		Examples: []cli.Example{
			{Line: "agentdrive cp -r ./dataset demo:/dataset"}, {Line: "agentdrive cp demo@monday:/out/report.pdf ."},
			{Line: "agentdrive cp -r try-1:/dist demo:/dist"}, {Line: "agentdrive cp -r --gitignore . demo:/"},
			{Line: "agentdrive cp -r --delete --exclude .git ./app/ demo:/app"}, {Line: "tar c src | agentdrive cp - demo:/src.tar"},
		},
	}
}

func dryRunFlag(p *bool) cli.Flag {
	return cli.Flag{Name: "dry-run", Short: "n", To: cli.BoolVar(p), NoEnv: true, Help: "list the changes without making them"}
}

// copyResult is the answer of `cp`.
type copyResult struct {
	Copied   int64    `json:"copied"`
	Skipped  int64    `json:"skipped"`
	Failed   int64    `json:"failed"`
	Bytes    int64    `json:"bytes"`
	Shared   int64    `json:"shared_bytes,omitempty"`
	Deleted  int64    `json:"deleted"`
	Warnings []string `json:"warnings,omitempty"`
	dryRunResult
}

func (r *copyResult) warn(a *cli.App, text string) {
	r.Warnings = append(r.Warnings, text)
	meter.Erase(a)
	a.Note("agentdrive: warning: %s", text)
}

// checkOwner warns if the copies belong to another user than the drive does. Sandboxes act as the owner of
// the drive, and git refuses a repository of someone else even for root.
func (r *copyResult) checkOwner(a *cli.App, d transfer.Drive) {
	if owner := d.Client.Root().UID; r.Copied > 0 && d.User.UID != 0 && d.User.UID != owner {
		r.warn(a, fmt.Sprintf("the copies belong to user %d, but the drive to user %d, so git and other programs in a sandbox may refuse them; "+
			"to avoid that, remove them and copy with --inherit-owner", d.User.UID, owner))
	}
}

func (r copyResult) print(a *cli.App) error {
	text := fmt.Sprintf("%d copied (%s), %d unchanged, %d failed", r.Copied, display.Size(uint64(r.Bytes)), r.Skipped, r.Failed)
	if r.Deleted > 0 {
		text += fmt.Sprintf(", %d deleted", r.Deleted)
	}
	if r.Shared > 0 {
		text += fmt.Sprintf("; %s shared with the source", display.Size(uint64(r.Shared)))
	}
	return a.Result(r, "%s", r.describe(text))
}

// dryRunResult is the part of an answer that --dry-run adds.
type dryRunResult struct {
	DryRun  bool              `json:"dry_run,omitempty"`
	Changes []transfer.Change `json:"changes,omitempty"`
}

func (r *dryRunResult) record(from *transfer.Reporter) {
	r.DryRun = true
	from.OnChange = func(c transfer.Change) { r.Changes = append(r.Changes, c) }
}

func (r dryRunResult) describe(summary string) string {
	if !r.DryRun {
		return summary
	}
	var text strings.Builder
	for _, c := range r.Changes {
		fmt.Fprintln(&text, c.Action, display.QuotePath(c.Path))
	}
	return text.String() + "dry run: " + summary
}

func (o *cpOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	sources, dst := in.Args[:len(in.Args)-1], in.Args[len(in.Args)-1]
	fromDrive := drivepath.Is(sources[0])
	if slices.Contains(in.Args, "") || !fromDrive && !drivepath.Is(dst) || slices.ContainsFunc(sources, func(src string) bool { return drivepath.Is(src) != fromDrive }) {
		return cli.Usage("SRC or DST must be DRIVE:/PATH, and the sources must be all local or all on one drive").WithHint("write a local name that has a colon as ./NAME")
	}
	var err error
	switch {
	case !slices.Contains(in.Args, "-"):
		err = o.copyFiles(ctx, a, in, sources, dst)
	case o.recursive || o.checksum || o.delete || o.dryRun || o.gitignore || o.dereference || o.exclude != nil:
		return cli.Usage("- cannot be used with -r, -L, --checksum, --exclude, --gitignore, --delete or --dry-run").WithHint("write a file of that name as ./-")
	case dst == "-":
		return catFiles(ctx, a, in, sources)
	case len(sources) > 1:
		return cli.Usage("- must be the only source").WithHint("write a file of that name as ./-")
	default:
		err = o.copyInput(ctx, a, in, dst)
	}
	if err != nil && ctx.Err() != nil {
		return errs.E("", errs.Canceled, "the copy was interrupted", nil).WithHint("repeat the command to continue")
	}
	return err
}

func (o *cpOptions) withOwner(d transfer.Drive) transfer.Drive {
	if o.inheritOwner {
		d.User = meta.Cred{}
	}
	return d
}

func (o *cpOptions) copyInput(ctx context.Context, a *cli.App, in *cli.Input, dst string) error {
	if a.Stdin == nil {
		return cli.Usage("standard input is not a pipe or file").WithHint("use it as in `COMMAND | agentdrive cp - DRIVE:/PATH`")
	}
	c, names, err := drivepath.ResolveAll(ctx, a, in, []string{dst}, meta.ReadWrite)
	if err != nil {
		return err
	}
	c.Dir, c.NeedsData = "(cp)", true
	var r copyResult
	err = drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error {
		written, err := o.withOwner(d).Put(ctx, names[0], a.Stdin)
		if err == nil {
			r.Copied, r.Bytes = 1, int64(written)
			r.checkOwner(a, o.withOwner(d))
		}
		return err
	})
	if err != nil {
		return err
	}
	return r.print(a)
}

func (o *cpOptions) copyFiles(ctx context.Context, a *cli.App, in *cli.Input, sources []string, dst string) error {
	exclude, err := transfer.ParsePatterns(o.exclude)
	if err != nil {
		return err
	}
	job := &transfer.Job{
		Recursive: o.recursive, Checksum: o.checksum, Delete: o.delete, DryRun: o.dryRun, Exclude: exclude,
		Gitignore: o.gitignore, FollowLinks: o.dereference, DataDirs: o.dataDirs, KeepCommits: !o.force,
	}
	if err := copying.Prepare(ctx, a, in, job, sources[0]); err != nil {
		return err
	}
	job.OnError = meter.FileErrors(a)
	var r copyResult
	job.OnSpecial = func(name string) {
		r.warn(a, display.QuotePath(name)+" is a socket, named pipe or device, and was not copied")
	}
	if o.dryRun {
		r.record(&job.Reporter)
	}
	onWait := copying.WaitNotice(a)
	run := func() error {
		onWait(false)
		if a.Terminal && !a.JSON {
			defer copying.ShowProgress(ctx, a, job)()
		}
		to, toDrive := job.To.(transfer.Drive)
		err := job.Run(ctx)
		r.Copied, r.Skipped, r.Failed, r.Bytes, r.Deleted = job.Copied.Load(), job.Skipped.Load(), job.Failed.Load(), job.Bytes.Load(), job.Deleted.Load()
		r.Shared = job.Shared.Load()
		if toDrive && !errors.Is(err, transfer.ErrSessionLost) {
			r.checkOwner(a, to)
		}
		return err
	}
	err = copying.AcrossSessions(ctx, func() error {
		job.From, job.To, job.Sources, job.Dst = transfer.Local{}, transfer.Local{}, sources, dst
		return o.withSides(ctx, a, in, job, onWait, run)
	}, onWait)
	if err != nil && !errors.Is(err, transfer.ErrIncomplete) {
		return err
	}
	for _, text := range job.Warnings() {
		r.warn(a, text)
	}
	return errors.Join(err, r.print(a))
}

// withSides calls run once the sides of the job that are on drives have their sessions.
func (o *cpOptions) withSides(ctx context.Context, a *cli.App, in *cli.Input, job *transfer.Job, onWait func(bool), run func() error) error {
	open := func(args []string, mode meta.MountMode, use func(d transfer.Drive, names []string) error) error {
		c, names, err := drivepath.ResolveAll(ctx, a, in, args, mode)
		if err != nil {
			return err
		}
		c.Dir, c.NeedsData, c.Copies, c.OnWait = "(cp)", true, true, onWait
		if o.dryRun {
			c.Mode = meta.ReadOnly
		}
		return drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error { return use(d, names) })
	}
	readThenRun := func() error {
		if !drivepath.Is(job.Sources[0]) {
			return run()
		}
		return open(job.Sources, meta.ReadOnly, func(d transfer.Drive, names []string) error {
			job.From, job.Sources = d, names
			return run()
		})
	}
	if !drivepath.Is(job.Dst) {
		return readThenRun()
	}
	if drive, _, _ := strings.Cut(job.Dst, ":"); strings.HasPrefix(job.Sources[0], drive+":") { // two sessions would recall each other's leases
		return open(append(slices.Clone(job.Sources), job.Dst), meta.ReadWrite, func(d transfer.Drive, names []string) error {
			last := len(names) - 1
			job.From, job.Sources, job.Sides = d, names[:last], transfer.OneDrive
			job.To, job.Dst = o.withOwner(d), names[last]
			return run()
		})
	}
	return open([]string{job.Dst}, meta.ReadWrite, func(d transfer.Drive, names []string) error {
		job.To, job.Dst = o.withOwner(d), names[0]
		if drivepath.Is(job.Sources[0]) {
			job.Sides = transfer.TwoDrives
		}
		return readThenRun()
	})
}
