package drivecmd

import (
	"context"
	"fmt"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/gitpatch"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type diffOptions struct {
	meta.Selection
	path             string
	exclude          []string
	patch, gitignore bool
	noFold           bool
}

func driveDiffCommand(in *cli.Input) *cli.Command {
	o := new(diffOptions)
	return &cli.Command{
		Name: "drive diff", Run: withProgress(o.runDiff), Summary: "list the differences between snapshots and forks",
		Help: `Each side is DRIVE or DRIVE@SNAPSHOT, and both must stem from the same drive. A snapshot alone is
compared with its drive. A fork alone shows what it has changed since it was made or last merged. With --by, it shows
what one author has changed in a drive that keeps a history.

Paths are marked A (added), D (deleted), M (modified) or R (renamed). A file is modified if it was written, even
with the same bytes, or if its mode, owner or extended attributes differ. Times are ignored.

On a terminal, each .git and each directory that a .gitignore matches is folded into one line, after the other changes.
Folding does not affect a merge. Other output, and --json, always have all changes.

Under any filter, a warning names the hooks and other changes that can make git run a program.`,
		Args: []cli.Arg{{Name: "FROM", Help: "the old side"}, {Name: "TO", Optional: true, Help: "the new side"}},
		Flags: in.AdminFlags(append(selectionFlags(&o.Selection),
			cli.Flag{Name: "path", To: cli.StringVar(&o.path), Value: "/SUB", NoEnv: true, Help: "compare only this file or directory"},
			excludeFlag(&o.exclude),
			cli.Flag{Name: "gitignore", To: cli.BoolVar(&o.gitignore), NoEnv: true, Help: "leave out what the new side's .gitignore files match"},
			cli.Flag{Name: "patch", To: cli.BoolVar(&o.patch), NoEnv: true, Help: "show the changes of files up to 4 MiB, as git diff --binary does"},
			cli.Flag{Name: "no-fold", To: cli.BoolVar(&o.noFold), NoEnv: true, Help: "on a terminal, list the changes in .git and ignored directories too"},
			progressTimeoutFlag(in),
		)...),
		Examples: []cli.Example{
			{Line: "agentdrive drive diff try-1", Does: "what the fork has changed"},
			{Line: "agentdrive drive diff work@before-refactor try-1 --path /src --patch"},
			{Line: "agentdrive drive diff try-1 --patch --gitignore --exclude .git", Does: "a patch of the sources"},
			{Line: "agentdrive drive diff work --by sandbox/red --patch"},
		},
	}
}

// diffResult is the JSON output.
type diffResult struct {
	Changes     []pathChange `json:"changes"`
	GitPrograms []string     `json:"git_programs,omitempty"`
}

// pathChange is one change in the JSON output.
type pathChange struct {
	Change  meta.DiffKind `json:"change"`
	Path    string        `json:"path"`
	OldPath string        `json:"old_path,omitempty"`
	Written bool          `json:"written"`
	Old     *fileState    `json:"old,omitempty"`
	New     *fileState    `json:"new,omitempty"`
	Patch   string        `json:"patch,omitempty"`
}

type fileState struct {
	Type string `json:"type"`
	Mode string `json:"mode"`
	UID  uint32 `json:"uid"`
	GID  uint32 `json:"gid"`
	Size uint64 `json:"size"`
}

func newFileState(f meta.FileInfo) *fileState {
	if f.Mode == 0 {
		return nil
	}
	return &fileState{pathfs.TypeName(f.Mode), fmt.Sprintf("%04o", f.Mode&meta.ModePerm), f.UID, f.GID, f.Size}
}

func (o *diffOptions) runDiff(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	if o.IsBounded() && o.By == "" {
		return cli.Usage("--since and --until need --by AUTHOR").WithHint("`agentdrive drive log --since` lists the changes of all authors")
	}
	diff := drivediff.Diff{Meta: mc, To: args[len(args)-1], Call: o.DiffCall()}
	diff.Call.Path, diff.Call.Exclude, diff.Call.Gitignore = meta.RawPath(o.path), meta.PatternsOf(o.exclude), o.gitignore
	if len(args) == 2 {
		diff.From = args[0]
	} else if drive, _, ok := meta.SplitSnapshot(args[0]); ok {
		diff.From, diff.To = args[0], drive
	}
	if a.PrintsToTerminal() && !a.JSON && !o.noFold {
		diff.Call.FoldRoot = "/"
	}
	// All pages are fetched first, because a cursor would expire while a pager waits.
	changes := []meta.PathChange{}
	var result diffResult
	err := follow(ctx, a, mc, diff.To, func() (err error) {
		for c, err := range diff.Changes(ctx) {
			if err != nil {
				return err
			}
			changes = append(changes, c)
			noteProgress(ctx)
		}
		result.GitPrograms, err = diff.GitPrograms(ctx, changes, nil)
		return err
	})
	if err != nil {
		return explainTimeout(ctx, mc, diff.To, err, "the diff is not ready")
	}
	result.Changes = []pathChange{}
	for i := 0; i < len(changes) && err == nil; i++ {
		c := changes[i]
		out := pathChange{c.Kind, string(c.Path), string(c.OldPath), c.Written, newFileState(c.Old), newFileState(c.New), ""}
		text := display.ChangeLine(c)
		if o.patch && c.Folded == 0 {
			out.Patch, err = patchOf(ctx, diff, c)
			text = out.Patch
			noteProgress(ctx)
		}
		if a.JSON {
			result.Changes = append(result.Changes, out)
		} else if err == nil {
			err = a.Print(text)
		}
	}
	if err == nil && len(changes) > 0 && changes[len(changes)-1].Folded > 0 {
		err = a.Print("--no-fold lists the folded changes. A merge or undo includes them.\n")
	}
	if err != nil {
		return err
	}
	warnOfMerge(a, drivediff.WarnOfGitPrograms(result.GitPrograms))
	return a.Result(result, "")
}

func patchOf(ctx context.Context, diff drivediff.Diff, c meta.PathChange) (string, error) {
	text, err := gitpatch.Format(c, func(old bool) ([]byte, error) { return diff.Read(ctx, c, old) })
	if errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.Other, display.QuotePath(string(c.Path))+" was removed during the diff", err).WithHint("take a snapshot, and compare that")
	}
	return text, err
}
