//go:build linux

package backupcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/metaserver/backup"
)

type pruneOptions struct {
	keep   backup.Retention
	last   int // under restic's name
	dryRun bool
}

func pruneCommand() *cli.Command {
	o := new(pruneOptions)
	periodic := func(name, periods string, n *int) cli.Flag {
		return cli.Flag{Name: name, To: cli.IntVar(n), Value: "N", NoEnv: true, Help: "keep the newest backup of each of the last N " + periods + " that have one"}
	}
	return &cli.Command{
		Name: "backup prune", Run: o.run, Summary: "remove old backups and free their space",
		Help: `Keeps the backups that any --keep flag selects, for each cluster separately. Removes the others,
interrupted backups, and the blocks that no kept backup needs. Periods are in UTC.

Needs neither a cluster nor a key, and can be interrupted at any time. It fails if a backup is running or starts.`,
		Args: []cli.Arg{{Name: "DEST", Help: locationHelp}},
		Flags: []cli.Flag{
			{Name: "keep", To: cli.IntVar(&o.keep.Last), Value: "N", NoEnv: true, Help: "keep the newest N backups"},
			{Name: "keep-last", To: cli.IntVar(&o.last), Value: "N", NoEnv: true, Help: "the same as --keep"},
			periodic("keep-hourly", "hours", &o.keep.Hourly), periodic("keep-daily", "days", &o.keep.Daily),
			periodic("keep-weekly", "weeks", &o.keep.Weekly), periodic("keep-monthly", "months", &o.keep.Monthly),
			periodic("keep-yearly", "years", &o.keep.Yearly),
			{Name: "keep-within", To: cli.DurationVar(&o.keep.Within), Value: "TIME", NoEnv: true, Help: "keep the backups made up to TIME before the newest"},
			{Name: "dry-run", To: cli.BoolVar(&o.dryRun), NoEnv: true, Help: "only show what would be removed"},
		},
		Examples: []cli.Example{
			{Line: "agentdrive backup prune /srv/backup --keep 3 --dry-run"},
			{Line: "agentdrive backup prune s3://backups/agentdrive --keep-daily 7 --keep-weekly 4"},
		},
	}
}

func (o *pruneOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	repository, err := backup.Open(ctx, in.Args[0])
	if err != nil {
		return err
	}
	o.keep.Last = max(o.keep.Last, o.last)
	r, err := repository.Prune(ctx, o.keep, o.dryRun)
	if err != nil {
		return err
	}
	var list strings.Builder
	verb, removed := "removed", uint64(0)
	if o.dryRun {
		verb = "would remove"
	}
	for _, b := range r.Backups {
		if b.Keep {
			fmt.Fprintf(&list, "keep    %s  %s\n", b.ID, strings.Join(b.Reasons, ", "))
		} else {
			fmt.Fprintf(&list, "remove  %s  %s\n", b.ID, b.State)
			removed++
		}
	}
	return a.Result(r, "%s%s %s and %s: %s", list.String(), verb, display.Plural(removed, "backup"), display.Plural(r.Blocks, "block"), humanize.IBytes(r.Bytes))
}
