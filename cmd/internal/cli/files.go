package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/transfer"
	"agentdrive/metaserver/meta"
)

func catCommand(in *Input) *Command {
	return &Command{
		Name: "cat", Summary: "print files of a drive, without a mount",
		Run:      func(ctx context.Context, a *App, in *Input) error { return a.catFiles(ctx, in, in.Args) },
		Help:     "Prints each file up to the size that it has when it is opened. Symbolic links are not followed. --json affects only errors.",
		Args:     []Arg{{Name: "DRIVE:/PATH", Many: true, Help: "files of one drive; DRIVE may be DRIVE@SNAPSHOT"}},
		Flags:    in.drivePathFlags(),
		Examples: []Example{{"agentdrive cat demo:/run.log | tail", ""}},
	}
}

func (a *App) catFiles(ctx context.Context, in *Input, args []string) error {
	c, names, err := a.drivePaths(ctx, in, args, meta.ReadOnly)
	if err != nil {
		return err
	}
	c.Dir, c.NeedsData = "(cat)", true
	err = a.withDrive(ctx, in, c, func(d transfer.Drive) error {
		for _, name := range names {
			if err := d.Cat(ctx, name, a.Stdout); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, unix.EPIPE) { // the reader has had enough
		return exited(128 + unix.SIGPIPE)
	}
	return err
}

func mvCommand(in *Input) *Command {
	return &Command{
		Name: "mv", Run: runMove, Summary: "move or rename files within a drive, without a mount",
		Help: `Renames FROM to TO, or moves it into TO if that is a directory. Each move is atomic, copies no data, and replaces
a file of that name. With several sources or a final slash, TO must be an existing directory.`,
		Args:     []Arg{{Name: "FROM", Many: true, Help: "DRIVE:/PATH"}, {Name: "TO", Help: "DRIVE:/PATH on the same drive"}},
		Flags:    in.drivePathFlags(),
		Examples: []Example{{"agentdrive mv demo:/draft.md demo:/out/report.md", ""}},
	}
}

// moveResult is the answer of `mv`.
type moveResult struct {
	Moved int `json:"moved"`
}

func runMove(ctx context.Context, a *App, in *Input) error {
	last := len(in.Args) - 1
	if err := checkNoDot(in.Args[:last]); err != nil {
		return err
	}
	c, names, err := a.drivePaths(ctx, in, in.Args, meta.ReadWrite)
	if err != nil {
		return err
	}
	c.Dir = "(mv)"
	if err := a.withDrive(ctx, in, c, func(d transfer.Drive) error { return d.Move(ctx, names[:last], names[last]) }); err != nil {
		return err
	}
	return a.result(moveResult{last}, "%d moved", last)
}

// checkNoDot refuses DIR/., which elsewhere stands for the contents and not for DIR.
func checkNoDot(args []string) error {
	for _, arg := range args {
		if strings.HasSuffix(strings.TrimRight(arg, "/"), "/.") {
			return usage("%q must not end in a dot", arg).WithHint("name the directory itself, or its entries")
		}
	}
	return nil
}

type rmOptions struct{ recursive, force, dryRun bool }

func rmCommand(in *Input) *Command {
	o := new(rmOptions)
	return &Command{
		Name: "rm", Run: o.run, Summary: "delete files of a drive, without a mount",
		Help: `Checks all paths before it deletes any. Paths are not patterns, a symbolic link is deleted without being followed,
and the root of the drive or of the token's subtree is refused.`,
		Args: []Arg{{Name: "DRIVE:/PATH", Many: true, Help: "files or directories of one drive"}},
		Flags: append(in.drivePathFlags(),
			Flag{Name: "recursive", Short: "r", To: boolVar(&o.recursive), NoEnv: true, Help: "delete directories with their contents"},
			Flag{Name: "force", Short: "f", To: boolVar(&o.force), NoEnv: true, Help: "ignore paths that do not exist"},
			dryRunFlag(&o.dryRun)),
		Examples: []Example{{"agentdrive rm -r demo:/build demo:/run.log", ""}},
	}
}

// removeResult is the answer of `rm`.
type removeResult struct {
	Deleted int64 `json:"deleted"`
	Failed  int64 `json:"failed"`
	dryRunResult
}

func (o *rmOptions) run(ctx context.Context, a *App, in *Input) error {
	if err := checkNoDot(in.Args); err != nil {
		return err
	}
	c, names, err := a.drivePaths(ctx, in, in.Args, meta.ReadWrite)
	if err != nil {
		return err
	}
	c.Dir = "(rm)"
	job := &transfer.Removal{Paths: names, Recursive: o.recursive, IgnoreMissing: o.force, DryRun: o.dryRun}
	job.OnError = a.reportFile
	var r removeResult
	if o.dryRun {
		c.Mode = meta.ReadOnly
		r.record(&job.Reporter)
	}
	err = a.withDrive(ctx, in, c, func(d transfer.Drive) error { return job.Run(ctx, d) })
	if err != nil && !errors.Is(err, transfer.ErrIncomplete) {
		return err
	}
	r.Deleted, r.Failed = job.Deleted.Load(), job.Failed.Load()
	return errors.Join(err, a.result(r, "%s", r.describe(fmt.Sprintf("%d deleted, %d failed", r.Deleted, r.Failed))))
}
