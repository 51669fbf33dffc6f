//go:build linux

package cli

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/fsck"
)

type fsckOptions struct {
	quick, repair, allowMassDelete bool
}

func fsckCommand(in *Input) *Command {
	o := new(fsckOptions)
	return &Command{
		Name: "fsck", Run: o.runFsck, Summary: "check a running cluster for damage",
		Help: `Checks the metadata of all drives and volumes, reads every copy of every block, and looks for
leaked blocks. Prints a line for each finding, with the path of each damaged file, and exits with 1 if a problem
remains.

With --json, each finding is a line of JSON, and the last line is the summary.`,
		Flags: in.maintenanceFlags(
			Flag{Name: "quick", To: boolVar(&o.quick), Help: "check that copies exist, without reading them"},
			Flag{Name: "repair", To: boolVar(&o.repair), Help: "after printing the plan, replace bad copies, delete leaked blocks and list forgotten drives again"},
			Flag{
				Name: "allow-mass-delete", To: boolVar(&o.allowMassDelete), NoEnv: true,
				Help: "with --repair, delete leaked blocks even if they are more than 5% of the stored data",
			}),
		Examples: []Example{{"agentdrive fsck", "check, and show what --repair would do"}, {Line: "agentdrive fsck --repair"}},
	}
}

func plural(n uint64, noun string) string { return english.Plural(int(n), noun, "") }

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

func (o *fsckOptions) runFsck(ctx context.Context, a *App, in *Input) error {
	if o.allowMassDelete && !o.repair {
		return usage("--allow-mass-delete goes with --repair").WithHint("add --repair")
	}
	cfg, err := maintenanceConfig(in)
	if err != nil {
		return err
	}
	var printErr error
	damaged, inFork, vanished := false, false, false
	s, err := fsck.Run(ctx, cfg, fsck.Options{
		Quick: o.quick, Repair: o.repair, AllowMassDelete: o.allowMassDelete,
		Progress: a.byteProgress("checked"),
		Found: func(f fsck.Finding) {
			damaged = damaged || f.Kind == fsck.DamagedFile || f.Kind == fsck.Metadata
			inFork = inFork || f.Kind == fsck.DamagedBase
			vanished = vanished || f.Kind == fsck.VanishedFile
			if printErr == nil {
				printErr = a.result(f, "%s", findingText(f))
			}
		},
		Repairing: func(s fsck.Summary) { a.note("carrying out %s", plural(s.Repairable-s.Withheld, "repair")) },
	})
	if err != nil {
		return a.explain(in, err)
	}
	if s.PendingCopies > 0 {
		a.note("the cluster is already restoring %s", plural(s.PendingCopies, "copy"))
	}
	if printErr != nil {
		return printErr
	}
	err = a.result(s, "checked %s and %s (%s): %s, %d repaired",
		plural(s.Files, "file"), plural(s.Blocks, "block"), humanize.IBytes(s.Bytes), plural(s.Problems, "problem"), s.Repaired)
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
	return errs.E("", errs.Corrupt, plural(s.Problems-s.Repaired, "unrepaired problem"), nil).WithHint(hint)
}
