//go:build linux

package backupcmd

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/fsck"
)

type fsckOptions struct {
	quick, repair, allowMassDelete bool
}

func fsckCommand(in *cli.Input) *cli.Command {
	o := new(fsckOptions)
	return &cli.Command{
		Name: "fsck", Run: o.runFsck, Summary: "check a running cluster for damage",
		Help: `Checks the metadata of all drives and volumes, reads every copy of every block, and looks for
leaked blocks. Prints a line for each finding, with the path of each damaged file, and exits with 1 if a problem
remains.

With --json, each finding is a line of JSON, and the last line is the summary.`,
		Flags: maintenanceFlags(in,
			cli.Flag{Name: "quick", To: cli.BoolVar(&o.quick), Help: "check that copies exist, without reading them"},
			cli.Flag{Name: "repair", To: cli.BoolVar(&o.repair), Help: "after printing the plan, replace bad copies, delete leaked blocks, restore missing stubs and list forgotten drives again"},
			cli.Flag{
				Name: "allow-mass-delete", To: cli.BoolVar(&o.allowMassDelete), NoEnv: true,
				Help: "with --repair, delete leaked blocks even if they are more than 5% of the stored data",
			}),
		Examples: []cli.Example{{Line: "agentdrive fsck", Does: "check, and show what --repair would do"}, {Line: "agentdrive fsck --repair"}},
	}
}

func findingText(f fsck.Finding) string {
	text := string(f.Kind) + ": "
	if f.Path != "" {
		text += fmt.Sprintf("%q in ", f.Path)
	}
	if f.Drive != "" {
		text += "drive " + f.Drive + ": "
	}
	text += f.Detail
	if f.Repair != "" {
		text += "; repair: " + f.Repair
	}
	return text
}

func (o *fsckOptions) runFsck(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.allowMassDelete && !o.repair {
		return cli.Usage("--allow-mass-delete goes with --repair").WithHint("add --repair")
	}
	cfg, err := maintenanceConfig(in)
	if err != nil {
		return err
	}
	var printErr error
	damaged, inFork, vanished := false, false, false
	s, err := fsck.Run(ctx, cfg, fsck.Options{
		Quick: o.quick, Repair: o.repair, AllowMassDelete: o.allowMassDelete,
		Progress: meter.Bytes(a, "checked"),
		Found: func(f fsck.Finding) {
			damaged = damaged || f.Kind == fsck.DamagedFile || f.Kind == fsck.Metadata
			inFork = inFork || f.Kind == fsck.DamagedBase
			vanished = vanished || f.Kind == fsck.VanishedFile
			if printErr == nil {
				printErr = a.Result(f, "%s", findingText(f))
			}
		},
		Repairing: func(s fsck.Summary) { a.Note("carrying out %s", display.Plural(s.Repairable-s.Withheld, "repair")) },
	})
	if err != nil {
		return a.Explain(in, err)
	}
	if s.PendingCopies > 0 {
		a.Note("the cluster is already restoring %s", display.Plural(s.PendingCopies, "copy"))
	}
	if printErr != nil {
		return printErr
	}
	err = a.Result(s, "checked %s and %s (%s): %s, %d repaired",
		display.Plural(s.Files, "file"), display.Plural(s.Blocks, "block"), humanize.IBytes(s.Bytes), display.Plural(s.Problems, "problem"), s.Repaired)
	if err != nil || s.Problems == s.Repaired {
		return err
	}
	hint := "not everything could be checked; follow `agentdrive status`, and check again"
	if inFork {
		hint = "merge the named forks, or copy what you need of them, and delete them"
	}
	if vanished {
		hint = "run `agentdrive drive refresh` for the imported drive and `agentdrive drive update` for its forks; delete the files and snapshots that are still named then"
	}
	if damaged {
		hint = "start any servers that are down, and replace damaged files from a backup with `agentdrive restore --drive`"
	}
	if s.Withheld > 0 {
		hint = fmt.Sprintf("the %d leaked blocks are more than 5%% of the stored data, so the metadata may be outdated or another cluster's; "+
			"if you are sure that it is current, delete them with `agentdrive fsck --repair --allow-mass-delete`", s.Withheld)
	} else if s.Repairable > s.Repaired {
		hint = fmt.Sprintf("`agentdrive fsck --repair` fixes %d of them", s.Repairable)
	}
	return errs.E("", errs.Corrupt, display.Plural(s.Problems-s.Repaired, "unrepaired problem"), nil).WithHint(hint)
}
