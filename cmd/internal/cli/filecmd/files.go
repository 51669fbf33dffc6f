package filecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/fuseclient/transfer"
	"agentdrive/metaserver/meta"
)

func catCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "cat", Summary: "print files of a drive, without a mount",
		Run:      func(ctx context.Context, a *cli.App, in *cli.Input) error { return catFiles(ctx, a, in, in.Args) },
		Help:     "Prints each file up to the size that it has when it is opened. Symbolic links are not followed. --json affects only errors.",
		Args:     []cli.Arg{{Name: "DRIVE:/PATH", Many: true, Help: "files of one drive; DRIVE may be DRIVE@SNAPSHOT"}},
		Flags:    drivepath.Flags(in),
		Examples: []cli.Example{{Line: "agentdrive cat demo:/run.log | tail"}},
	}
}

func catFiles(ctx context.Context, a *cli.App, in *cli.Input, args []string) error {
	c, names, err := drivepath.ResolveAll(ctx, a, in, args, meta.ReadOnly)
	if err != nil {
		return err
	}
	c.Dir, c.NeedsData = "(cat)", true
	err = drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error {
		for _, name := range names {
			if err := d.Cat(ctx, name, a.Stdout); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, unix.EPIPE) { // the reader has had enough
		return cli.Exited(128 + unix.SIGPIPE)
	}
	return err
}

func mvCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "mv", Run: runMove, Summary: "move or rename files within a drive, without a mount",
		Help: `Renames FROM to TO, or moves it into TO if that is a directory. Each move is atomic, copies no data, and replaces
a file of that name. With several sources or a final slash, TO must be an existing directory.`,
		Args:     []cli.Arg{{Name: "FROM", Many: true, Help: "DRIVE:/PATH"}, {Name: "TO", Help: "DRIVE:/PATH on the same drive"}},
		Flags:    drivepath.Flags(in),
		Examples: []cli.Example{{Line: "agentdrive mv demo:/draft.md demo:/out/report.md"}},
	}
}

// moveResult is the answer of `mv`.
type moveResult struct {
	Moved int `json:"moved"`
}

func runMove(ctx context.Context, a *cli.App, in *cli.Input) error {
	last := len(in.Args) - 1
	if err := checkNoDot(in.Args[:last]); err != nil {
		return err
	}
	c, names, err := drivepath.ResolveAll(ctx, a, in, in.Args, meta.ReadWrite)
	if err != nil {
		return err
	}
	c.Dir = "(mv)"
	if err := drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error { return d.Move(ctx, names[:last], names[last]) }); err != nil {
		return err
	}
	return a.Result(moveResult{last}, "%d moved", last)
}

// checkNoDot refuses DIR/., which elsewhere stands for the contents and not for DIR.
func checkNoDot(args []string) error {
	for _, arg := range args {
		if strings.HasSuffix(strings.TrimRight(arg, "/"), "/.") {
			return cli.Usage("%q must not end in a dot", arg).WithHint("name the directory itself, or its entries")
		}
	}
	return nil
}

type rmOptions struct{ recursive, force, dryRun bool }

func rmCommand(in *cli.Input) *cli.Command {
	o := new(rmOptions)
	return &cli.Command{
		Name: "rm", Run: o.run, Summary: "delete files of a drive, without a mount",
		Help: `Checks all paths before it deletes any. Paths are not patterns, a symbolic link is deleted without being followed,
and the root of the drive or of the token's subtree is refused.`,
		Args: []cli.Arg{{Name: "DRIVE:/PATH", Many: true, Help: "files or directories of one drive"}},
		Flags: append(drivepath.Flags(in),
			cli.Flag{Name: "recursive", Short: "r", To: cli.BoolVar(&o.recursive), NoEnv: true, Help: "delete directories with their contents"},
			cli.Flag{Name: "force", Short: "f", To: cli.BoolVar(&o.force), NoEnv: true, Help: "ignore paths that do not exist"},
			dryRunFlag(&o.dryRun)),
		Examples: []cli.Example{{Line: "agentdrive rm -r demo:/build demo:/run.log"}},
	}
}

// removeResult is the answer of `rm`.
type removeResult struct {
	Deleted int64 `json:"deleted"`
	Failed  int64 `json:"failed"`
	dryRunResult
}

func (o *rmOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := checkNoDot(in.Args); err != nil {
		return err
	}
	c, names, err := drivepath.ResolveAll(ctx, a, in, in.Args, meta.ReadWrite)
	if err != nil {
		return err
	}
	c.Dir = "(rm)"
	job := &transfer.Removal{Paths: names, Recursive: o.recursive, IgnoreMissing: o.force, DryRun: o.dryRun}
	job.OnError = meter.FileErrors(a)
	var r removeResult
	if o.dryRun {
		c.Mode = meta.ReadOnly
		r.record(&job.Reporter)
	}
	err = drivepath.WithDrive(ctx, a, in, c, func(d transfer.Drive) error { return job.Run(ctx, d) })
	if err != nil && !errors.Is(err, transfer.ErrIncomplete) {
		return err
	}
	r.Deleted, r.Failed = job.Deleted.Load(), job.Failed.Load()
	return errors.Join(err, a.Result(r, "%s", r.describe(fmt.Sprintf("%d deleted, %d failed", r.Deleted, r.Failed))))
}
