package drivecmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/inuse"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type mergeOptions struct {
	meta.MergeOptions
	ours, theirs, dryRun, force bool
	path                        string
}

func driveMergeCommand(in *cli.Input) *cli.Command {
	o := new(mergeOptions)
	return &cli.Command{
		Name: "drive merge", Run: withProgress(o.runMerge), Summary: "apply the changes of a fork to its parent",
		Help: `Applies what the fork has changed since it was made, last merged or updated, completely or not at all.

Text files are merged by lines, and renames are followed. If conflicts remain, the command lists them,
changes nothing and exits with 1. -X ours and -X theirs decide only the conflicting lines, as in git.
--ours and --theirs take one side's whole file in all conflicts. Followed by a path that
starts with a slash, or as --ours=PATH, they choose for that file or directory, and can be repeated.

The command does not replace or remove files that programs have locked or open for writing.
It warns of hooks and other changes that can make git run a program.`,
		Args: []cli.Arg{{Name: "FORK", Help: "name of the fork"}},
		Flags: in.AdminFlags(append(o.flags(in, "parent", "fork"),
			cli.Flag{Name: "path", Value: "PATH", To: cli.StringVar(&o.path), NoEnv: true, Help: "merge only this file or directory"},
			cli.Flag{Name: "markers", To: cli.BoolVar(&o.Markers), NoEnv: true, Help: "if there are conflicts, run drive update --markers, to resolve them in the fork"},
		)...),
		Examples: []cli.Example{
			{Line: "agentdrive drive merge try-1 --dry-run"}, {Line: "agentdrive drive merge try-1 --gitignore"},
			{Line: "agentdrive drive merge try-1 -X theirs", Does: "the fork wins conflicting lines"},
			{Line: "agentdrive drive merge try-1 --theirs --ours /package-lock.json"},
		},
	}
}

func driveUpdateCommand(in *cli.Input) *cli.Command {
	o := &mergeOptions{MergeOptions: meta.MergeOptions{Update: true}}
	return &cli.Command{
		Name: "drive update", Run: withProgress(o.runMerge), Summary: "bring the newer changes of its parent into a fork",
		Help: `Merges the parent into the fork, by the rules of drive merge. The parent does not change, and the next
merge starts from the parent's present state. As in git, "ours" is the side that is changed: here the fork.`,
		Args: []cli.Arg{{Name: "FORK", Help: "name of the fork"}},
		Flags: in.AdminFlags(append(o.flags(in, "fork", "parent"),
			cli.Flag{Name: "markers", To: cli.BoolVar(&o.Markers), NoEnv: true, Help: "write both versions of conflicting lines into the fork's files"},
		)...),
		Examples: []cli.Example{{Line: "agentdrive drive update try-1"}, {Line: "agentdrive drive update try-1 --markers"}},
	}
}

// flags returns those that both directions have. ours and theirs describe the drives.
func (o *mergeOptions) flags(in *cli.Input, ours, theirs string) []cli.Flag {
	return []cli.Flag{
		strategyOptionFlag(&o.StrategyOption, "ours is the "+ours+", theirs the "+theirs),
		{Name: "ours", To: sideVar(&o.ours, &o.Ours), NoEnv: true, Help: "in a conflict, keep the " + ours + "'s version; with =PATH, only there"},
		{Name: "theirs", To: sideVar(&o.theirs, &o.Theirs), NoEnv: true, Help: "in a conflict, take the " + theirs + "'s version; with =PATH, only there"},
		excludeFlag(&o.Exclude),
		{Name: "gitignore", To: cli.BoolVar(&o.Gitignore), NoEnv: true, Help: "leave out what the " + theirs + "'s .gitignore files match"},
		{Name: "exclude-git-programs", To: cli.BoolVar(&o.ExcludeGitPrograms), NoEnv: true, Help: "leave out hooks and other changes that can make git run a program"},
		{Name: "whole-files", To: cli.BoolVar(&o.WholeFiles), NoEnv: true, Help: "look into no file: any path that both sides have changed is a conflict"},
		{Name: "dry-run", To: cli.BoolVar(&o.dryRun), NoEnv: true, Help: "report the result without changing anything"},
		inuse.ForceFlag(&o.force), progressTimeoutFlag(in),
	}
}

func excludeFlag(patterns *[]string) cli.Flag {
	return cli.Flag{Name: "exclude", Value: "PATTERN", To: cli.ListVar(patterns), NoEnv: true, Help: "leave out what this line of a .gitignore would match"}
}

// strategyOptionFlag is git's -X. sides says what ours and theirs are.
func strategyOptionFlag(side *meta.MergeSide, sides string) cli.Flag {
	value := cli.NewValue(cli.Text, side, func(where, text string) (meta.MergeSide, string, error) {
		o := meta.MergeOptions{StrategyOption: meta.MergeSide(text)}
		if o.Normalize() != nil || o.StrategyOption == "" {
			return "", "", cli.Usage("%s is %.40q, but must be ours or theirs", where, text)
		}
		return o.StrategyOption, string(o.StrategyOption), nil
	})
	return cli.Flag{Name: "strategy-option", Short: "X", Value: "ours|theirs", To: value, NoEnv: true, Help: "this side wins conflicting lines, and all other edits are merged; " + sides}
}

// conflictHint suggests --gitignore or -X before the other choices, if that can decide the conflicts.
func conflictHint(reply meta.MergeReply, mergesLines bool, others string) string {
	if reply.OnlyIgnored {
		return "git ignores these files, so add --gitignore to merge only the rest; or " + others
	}
	if mergesLines && reply.HasContentConflict() {
		return "add -X ours or -X theirs to decide only the conflicting lines; for whole files, " + others
	}
	return others
}

// sideVar is a switch that also takes paths, any number of times.
func sideVar(all *bool, paths *[]meta.RawPath) cli.Value {
	v := cli.BoolVar(all)
	setBool := v.Set
	v.Repeats, v.Set = true, func(where, text string) error {
		if setBool(where, text) != nil {
			*paths = append(*paths, meta.RawPath(text))
		}
		return nil
	}
	return v
}

func preferredSide(ours, theirs bool) (meta.MergeSide, error) {
	switch {
	case ours && theirs:
		return "", cli.Usage("give either --ours or --theirs, not both")
	case ours:
		return meta.MergeOurs, nil
	case theirs:
		return meta.MergeTheirs, nil
	}
	return "", nil
}

// JoinSidePaths turns "--ours /PATH" into "--ours=/PATH". No drive's name starts with a slash.
func JoinSidePaths(args []string) (joined []string) {
	isMerge := slices.Contains(args, "drive") && (slices.Contains(args, "merge") || slices.Contains(args, "update") || slices.Contains(args, "undo") || slices.Contains(args, "redo"))
	for i, arg := range args {
		if isMerge && i > 0 && (args[i-1] == "--ours" || args[i-1] == "--theirs") && strings.HasPrefix(arg, "/") && !slices.Contains(args[:i], "--") {
			joined[len(joined)-1] += "=" + arg
		} else {
			joined = append(joined, arg)
		}
	}
	return joined
}

// mergeResult is the JSON output of a merge or rollback.
type mergeResult struct {
	Drive         string          `json:"drive"`
	Applied       bool            `json:"applied"`
	Added         uint64          `json:"added"`
	Modified      uint64          `json:"modified"`
	Removed       uint64          `json:"removed"`
	ConflictCount uint64          `json:"conflict_count"`
	Conflicts     []mergeConflict `json:"conflicts"`
	KeptRefs      []keptRef       `json:"kept_refs,omitempty"`
	KeptCaches    []string        `json:"kept_caches,omitempty"`
	Skipped       []string        `json:"skipped,omitempty"`
	SkippedCount  uint64          `json:"skipped_count,omitempty"`
	Warning       string          `json:"warning,omitempty"`
	LeftOut       uint64          `json:"left_out,omitempty"`
	Update        *mergeResult    `json:"update,omitempty"` // what --markers did to the fork

	GitPrograms        []string `json:"git_programs,omitempty"`
	LeftOutGitPrograms []string `json:"left_out_git_programs,omitempty"`
}

type keptRef struct {
	Repository string `json:"repository"`
	Ref        string `json:"ref"`
	As         string `json:"as"`
}

type mergeConflict struct {
	Path       string         `json:"path"`
	Ours       meta.DiffKind  `json:"ours"`
	Theirs     meta.DiffKind  `json:"theirs"`
	Reason     string         `json:"reason,omitempty"`
	Resolution meta.MergeSide `json:"resolution,omitempty"`
}

func newMergeResult(reply meta.MergeReply) mergeResult {
	r := mergeResult{
		Drive: reply.Target, Applied: reply.Applied, Added: reply.Added, Modified: reply.Modified, Removed: reply.Removed,
		ConflictCount: reply.ConflictCount, Conflicts: []mergeConflict{}, KeptCaches: meta.PathStrings(reply.KeptCaches), Warning: reply.Warning, LeftOut: reply.LeftOut,
		Skipped: meta.PathStrings(reply.Skipped), SkippedCount: reply.SkippedCount,
		GitPrograms: meta.PathStrings(reply.GitPrograms), LeftOutGitPrograms: meta.PathStrings(reply.LeftOutGitPrograms),
	}
	for _, c := range reply.Conflicts {
		r.Conflicts = append(r.Conflicts, mergeConflict{string(c.Path), c.Ours, c.Theirs, c.Reason, c.Resolution})
	}
	for _, k := range reply.KeptRefs {
		r.KeptRefs = append(r.KeptRefs, keptRef{string(k.Repository), k.Ref, k.As})
	}
	return r
}

func (r *mergeResult) keptLines() (lines []string) {
	for _, k := range r.KeptRefs {
		lines = append(lines, fmt.Sprintf("both sides changed %s in %s; the other version is kept as %s", display.QuotePath(k.Ref), display.QuotePath(k.Repository), display.QuotePath(k.As)))
	}
	return append(lines, r.cacheLines()...)
}

func (r *mergeResult) cacheLines() (lines []string) {
	for _, path := range r.KeptCaches {
		lines = append(lines, fmt.Sprintf("both sides changed the cache %s; %s keeps its version", display.QuotePath(path), r.Drive))
	}
	for _, path := range r.Skipped {
		lines = append(lines, "skipped the change of "+display.QuotePath(path)+", which is a lock file, a log or a cache")
	}
	if more := r.SkippedCount - uint64(len(r.Skipped)); more > 0 {
		lines = append(lines, fmt.Sprintf("and skipped %d more", more))
	}
	return lines
}

// conflictLines takes a label for each resolution, and a format for the changes of the two sides.
func (r *mergeResult) conflictLines(labels map[meta.MergeSide]string, sides string) (lines []string) {
	for _, c := range r.Conflicts {
		lines = append(lines, fmt.Sprintf("conflict%s: %s (%s)", labels[c.Resolution], display.QuotePath(c.Path), fmt.Sprintf(sides, c.Ours, c.Theirs)))
		if c.Reason != "" {
			lines[len(lines)-1] += ": " + c.Reason
		}
	}
	if more := r.ConflictCount - uint64(len(lines)); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return lines
}

func (r *mergeResult) counts() string {
	text := fmt.Sprintf("%d added, %d modified, %d removed", r.Added, r.Modified, r.Removed)
	if r.LeftOut > 0 {
		text += fmt.Sprintf(", %d left out", r.LeftOut)
	}
	return text
}

func (o *mergeOptions) runMerge(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	fork, options := args[0], o.MergeOptions
	options.Path, options.Markers = meta.RawPath(o.path), o.Markers && o.Update
	call := meta.MergeCall{DryRun: o.dryRun, Force: o.force, Options: &options}
	var err error
	if call.Prefer, err = preferredSide(o.ours, o.theirs); err != nil {
		return err
	}
	if o.Markers && !o.Update && (call.Prefer != "" || o.path != "" || o.WholeFiles) {
		return cli.Usage("--markers does not go with --path, --whole-files, or a side for all conflicts")
	}
	if o.StrategyOption != "" && (o.Markers || o.WholeFiles) {
		return cli.Usage("-X decides conflicting lines, so it goes neither with --markers nor with --whole-files")
	}
	reply, err := callMerge(ctx, a, mc, fork, call)
	if err != nil {
		return err
	}
	r := newMergeResult(reply)
	lines, err := describeMerge(reply, fork, call)
	if err != nil && o.Markers && !o.Update {
		options.Update, options.Markers, options.Ours, options.Theirs = true, true, o.Theirs, o.Ours
		update, updateErr := callMerge(ctx, a, mc, fork, call)
		if updateErr != nil {
			return updateErr
		}
		r.Update = new(newMergeResult(update))
		if lines, updateErr = describeMerge(update, fork, call); updateErr != nil {
			err = errs.E("", errs.Other, "the merge has conflicts that markers cannot show; both drives are unchanged", nil).
				WithHint("choose a side for each with --ours=PATH or --theirs=PATH")
		} else if update.Applied {
			err = errs.E("", errs.Other, fmt.Sprintf("the merge has conflicts; drive %s is unchanged", r.Drive), nil).
				WithHint(fmt.Sprintf("resolve the markers in %s, and merge again", fork))
		}
	}
	return cmp.Or(a.Result(r, "%s", strings.Join(lines, "\n")), err)
}

func callMerge(ctx context.Context, a *cli.App, mc *metaclient.Client, fork string, call meta.MergeCall) (meta.MergeReply, error) {
	var reply meta.MergeReply
	err := follow(ctx, a, mc, fork, func() (err error) {
		reply, err = mc.MergeWith(ctx, fork, call)
		return err
	})
	if err != nil {
		outcome := "the merge is applied completely or not at all"
		if call.DryRun {
			outcome = "nothing has changed"
		}
		return reply, explainTimeout(ctx, mc, fork, err, outcome)
	}
	inuse.WarnUnchecked(a, reply.Unchecked...)
	warnOfMerge(a, reply.Warning)
	if len(reply.GitPrograms) > 0 && reply.Applied {
		a.Note("  hint: review those files before you run git in %s; --exclude-git-programs leaves such changes out", reply.Target)
	} else if len(reply.GitPrograms) > 0 {
		a.Note("  hint: --exclude-git-programs leaves such changes out")
	}
	return reply, nil
}

func warnOfMerge(a *cli.App, warning string) {
	if warning != "" {
		a.Note("agentdrive: warning: %s", warning)
	}
}

// describeMerge returns the output, and an error if conflicts have stopped the merge.
func describeMerge(reply meta.MergeReply, fork string, call meta.MergeCall) (lines []string, _ error) {
	r, source, ours, theirs := newMergeResult(reply), fork, "parent", "fork"
	if call.Options.Update {
		source, ours, theirs = "the parent", theirs, ours
	}
	labels := map[meta.MergeSide]string{
		meta.MergeOurs: ", the " + ours + " wins", meta.MergeTheirs: ", the " + theirs + " wins", meta.MergeMarkers: ", marked in the fork",
	}
	labels[""] = labels[call.Prefer]
	lines = r.conflictLines(labels, "%s in "+r.Drive+", %s in "+source)
	if reply.Stopped(call.Prefer) {
		hint := fmt.Sprintf("add --ours to keep the versions of %s or --theirs to take those of %s; --markers lets you resolve text in the fork", r.Drive, source)
		mergesLines := !call.Options.WholeFiles && !call.Options.Markers && call.Options.StrategyOption == ""
		return lines, errs.E("", errs.Other, fmt.Sprintf("the merge has conflicts; drive %s is unchanged", r.Drive), nil).WithHint(conflictHint(reply, mergesLines, hint))
	}
	summary := fmt.Sprintf("merged %s into %s: %s", source, r.Drive, r.counts())
	if call.DryRun {
		summary = "would merge" + strings.TrimPrefix(summary, "merged")
	}
	return append(append(lines, summary), r.keptLines()...), nil
}
