package drivecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/inuse"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type historyOptions struct {
	meta.RevertCall
	path         string
	limit        int
	group, ids   bool
	ours, theirs bool
}

// timeOrIDVar sets either Unix nanoseconds or the ID of a log entry.
func timeOrIDVar(nanos *int64, id *meta.EntryID) cli.Value {
	return cli.NewValue(cli.Text, nanos, func(where, text string) (t int64, _ string, err error) {
		if t, *id, err = meta.ParseTimeOrID(cmp.Or(text, " "), time.Now()); err != nil {
			return 0, "", cli.Usage("%s: %v", where, err)
		}
		return t, text, nil
	})
}

func selectionFlags(s *meta.Selection) []cli.Flag {
	return []cli.Flag{
		{Name: "by", Value: "AUTHOR", To: cli.StringVar(&s.By), NoEnv: true, Help: "only the changes of this author, actor, merge or undo, as drive log names them"},
		{Name: "since", Value: "TIME|ID", To: timeOrIDVar(&s.Since, &s.SinceID), NoEnv: true, Help: "only changes from this time or log entry on: 1h (ago), 10:42, a date, or c42"},
		{Name: "until", Value: "TIME|ID", To: timeOrIDVar(&s.Until, &s.UntilID), NoEnv: true, Help: "only changes up to and including this time or log entry"},
	}
}

func driveHistoryCommands(in *cli.Input) []*cli.Command {
	o := new(historyOptions)
	drive := cli.Arg{Name: "DRIVE", Help: "name of the drive"}
	revertFlags := func(more ...cli.Flag) []cli.Flag {
		dryRun := cli.Flag{Name: "dry-run", To: cli.BoolVar(&o.DryRun), NoEnv: true, Help: "report the result without changing anything"}
		gitignore := cli.Flag{Name: "gitignore", To: cli.BoolVar(&o.Gitignore), NoEnv: true, Help: "leave out what .gitignore files match"}
		strategy := strategyOptionFlag(&o.StrategyOption, "ours is the present state, theirs the earlier one")
		return in.AdminFlags(append(more, strategy, excludeFlag(&o.Exclude), gitignore, dryRun, inuse.ForceFlag(&o.Force), progressTimeoutFlag(in))...)
	}
	ours := cli.Flag{Name: "ours", To: sideVar(&o.ours, &o.Ours), NoEnv: true, Help: "in a conflict, keep the work of others; with =PATH, only there"}
	theirs := cli.Flag{Name: "theirs", To: sideVar(&o.theirs, &o.Theirs), NoEnv: true, Help: "in a conflict, go back regardless; with =PATH, only there"}
	exact := cli.Flag{Name: "exact", To: cli.BoolVar(&o.Exact), NoEnv: true, Help: "fail instead of warning if a time cannot be met exactly"}
	return []*cli.Command{
		{
			Name: "drive log", Run: o.runLog, Summary: "list who changed what in a drive",
			Help: `Needs "drive set DRIVE --history TIME". Lists the newest changes first, in local time. On a terminal, each line starts with
an ID for --since, --until and --at. A save, or a series of writes to one file, is one line. With a token it shows that token's subtree.`,
			Args: []cli.Arg{drive, {Name: "PATH", Optional: true, Help: "file or directory, from the root of the drive"}},
			Flags: in.AdminFlags(append(selectionFlags(&o.Selection),
				cli.Flag{Name: "limit", Value: "N", To: cli.IntVar(&o.limit), NoEnv: true, Help: "stop after this many changes (default: all)"},
				cli.Flag{Name: "ids", To: cli.BoolVar(&o.ids), NoEnv: true, Help: "start each line with its ID also in a pipe or file"},
				cli.Flag{Name: "group-by-path", To: cli.BoolVar(&o.group), NoEnv: true, Help: "sum the changes up, with one line for each name in the directory that has them all"},
				in.TokenFileFlag(), in.ProxyFlag(), in.TimeoutFlag("each page"),
			)...),
			Examples: []cli.Example{{Line: "agentdrive drive log work /src --by sandbox/red --since 1h"}, {Line: "agentdrive drive log work --group-by-path", Does: "where the changes are"}},
		},
		{
			Name: "drive undo", Run: withProgress(o.runUndo), Summary: "take back the changes of one author",
			Help: `Returns each path that the author has changed to its earlier state, completely or not at all, and keeps the work of
all others. Where they have changed the same text file, it merges by lines. If conflicts remain, it lists them, changes
nothing and exits with 1. The undo is recorded as undo/AUTHOR, and "drive redo" takes it back.`,
			Args: []cli.Arg{drive},
			Flags: revertFlags(append(selectionFlags(&o.Selection),
				cli.Flag{Name: "path", Value: "PATH", To: cli.StringVar(&o.path), NoEnv: true, Help: "only the changes of this file or directory"},
				exact, ours, theirs,
			)...),
			Examples: []cli.Example{
				{Line: "agentdrive drive undo work --by sandbox/red --dry-run"},
				{Line: "agentdrive drive undo work --by sandbox/red --since c42", Does: "from that entry of the log on"},
			},
		},
		{
			Name: "drive redo", Run: withProgress(o.runRedo), Summary: "take back the last undo or restore",
			Help: `Takes back the last undo or restore of the drive, whoever has made it, and keeps the work since. Each further redo
takes back the undo or restore before that. Conflicts are as for "drive undo".`,
			Args:     []cli.Arg{drive},
			Flags:    revertFlags(ours, theirs),
			Examples: []cli.Example{{Line: "agentdrive drive redo work"}},
		},
		{
			Name: "drive restore", Run: withProgress(o.runRestore), Summary: "return a file or directory to an earlier time",
			Help: `Replaces the path with its state from the drive's history, whoever has changed it since, and prints the time of that state.
The path may have been deleted. If the history lacks the state of the given time, the command first warns, and then uses a state
that is at most 5 s older. "drive redo" takes the restore back.`,
			Args:     []cli.Arg{drive, {Name: "PATH", Help: "file or directory, from the root of the drive"}},
			Flags:    revertFlags(cli.Flag{Name: "at", Value: "TIME|ID", To: timeOrIDVar(&o.At, &o.AtID), NoEnv: true, Help: "10m (ago), 10:42, a date, or c42 for the state after that log entry"}, exact),
			Examples: []cli.Example{{Line: "agentdrive drive restore work /src/main.go --at 10:42"}, {Line: "agentdrive drive restore work /report --at c42"}},
		},
	}
}

// logEntry is one change in the JSON output.
type logEntry struct {
	Time    time.Time     `json:"time"`
	First   time.Time     `json:"first"`
	Author  string        `json:"author"`
	Via     string        `json:"via,omitempty"`
	Op      meta.ChangeOp `json:"op"`
	Path    string        `json:"path"`
	OldPath string        `json:"old_path,omitempty"`
	Dir     bool          `json:"directory"`
	Actor   string        `json:"actor,omitempty"`
	ID      string        `json:"id,omitempty"`
}

func (e *logEntry) String() string {
	author, path := display.QuotePath(cmp.Or(e.Actor, e.Author)), e.Path
	if e.Via != "" {
		author += " (" + display.QuotePath(e.Via) + ")"
	}
	if e.Dir && path != "/" {
		path += "/"
	}
	path = display.QuotePath(path)
	if e.OldPath != "" {
		path = display.QuotePath(e.OldPath) + " -> " + path
	}
	return fmt.Sprintf("%s  %-20s  %-6s  %s\n", e.Time.Local().Format(time.DateTime), author, e.Op, path)
}

func (o *historyOptions) runLog(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	c := session.Target{Config: mountd.Config{Drive: in.Args[0], Path: "/"}}
	if err := cli.RefuseHidden(c.Drive); err != nil {
		return err
	}
	if err := cli.Reach(ctx, in, &c); err != nil {
		return err
	}
	a.WarnOfOtherDrive(ctx, c)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	mc, claims, err := session.DialMetadata(ctx, c)
	call := meta.TimelineCall{Group: claims.Group, Drive: claims.Drive, Selection: o.Selection, Token: c.Token}
	if len(in.Args) == 2 {
		call.Path = meta.RawPath(in.Args[1])
	}
	list, isTerminal := []logEntry{}, a.PrintsToTerminal()
	for shown, more := 0, true; more && err == nil; more = call.Cursor != "" && (o.limit == 0 || shown < o.limit) {
		var page meta.TimelineReply
		call.Limit = cmp.Or(max(o.limit-shown, 0), meta.MaxTimelinePage)
		page, err = readLog(ctx, mc, c.Drive, call, in.Timeout)
		for _, e := range page.Entries {
			entry := logEntry{time.Unix(0, e.Time).UTC(), time.Unix(0, e.First).UTC(), e.Author, e.Via, e.Op, string(e.Path), string(e.OldPath), e.Dir, e.Actor, e.ID.String()}
			shown++
			if a.JSON || o.group {
				list = append(list, entry)
			} else if err == nil && (o.ids || isTerminal) { // scripts rely on the columns without IDs
				err = a.Print(fmt.Sprintf("%-6s  %s", entry.ID, entry.String()))
			} else if err == nil {
				err = a.Print(entry.String())
			}
		}
		call.Cursor = page.Cursor
	}
	if err != nil {
		return a.Explain(in, err)
	} else if o.group {
		return printLogGroups(a, groupByPath(list))
	}
	return a.Result(map[string][]logEntry{"changes": list}, "")
}

func readLog(ctx context.Context, mc *metaclient.Client, drive string, call meta.TimelineCall, timeout time.Duration) (meta.TimelineReply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if call.Token != "" && call.Cursor == "" {
		if err := mc.CheckTokenName(ctx, call.Group, meta.TokenNameCall{Token: call.Token, Name: drive}); err != nil {
			return meta.TimelineReply{}, err
		}
	}
	return mc.Timeline(drive).Log(ctx, call)
}

// revertResult is the JSON output of an undo, a restore or a redo.
type revertResult struct {
	mergeResult
	HistoryStart time.Time `json:"history_start,omitzero"`
	RestoredFrom time.Time `json:"restored_from,omitzero"`
	Redone       string    `json:"redone,omitempty"`
}

// revert runs the call. If a time cannot be met exactly, it warns before anything changes.
func (o *historyOptions) revert(ctx context.Context, a *cli.App, mc *metaclient.Client, drive string) (reply meta.MergeReply, err error) {
	run := func(call meta.RevertCall) error {
		return follow(ctx, a, mc, drive, func() (err error) {
			reply, err = mc.Timeline(drive).Revert(ctx, call)
			return err
		})
	}
	exact, preview := o.RevertCall, o.RevertCall
	exact.Exact, preview.DryRun = o.Exact || !o.DryRun && (o.IsRestore() || o.Since != 0 || o.Until != 0), true
	var warned string
	if err = run(exact); exact.Exact && !o.Exact && (errs.Is(err, errs.Range) || errs.Is(err, errs.Version)) {
		if err = run(preview); err == nil {
			warned = reply.Warning
			warnOfMerge(a, warned)
			err = run(o.RevertCall)
		}
	}
	if reply.Warning != warned {
		warnOfMerge(a, reply.Warning)
	}
	inuse.WarnUnchecked(a, reply.Unchecked...)
	return reply, explainTimeout(ctx, mc, drive, err, "the change is applied completely or not at all")
}

func (o *historyOptions) runUndo(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) (err error) {
	if o.By == "" {
		return cli.Usage("`agentdrive drive undo` needs --by AUTHOR").WithHint("list the authors with: agentdrive drive log " + args[0])
	}
	if o.Prefer, err = preferredSide(o.ours, o.theirs); err != nil {
		return err
	}
	o.Path = meta.RawPath(o.path)
	reply, err := o.revert(ctx, a, mc, args[0])
	if err != nil {
		return err
	}
	r := revertResult{mergeResult: newMergeResult(reply), HistoryStart: momentOf(reply)}
	return o.report(a, "undo", reply, r, o.describeUndo(reply.Moment, &r.mergeResult))
}

// momentOf returns the zero time if the reply lacks its Moment, as that to a repeated call does.
func momentOf(reply meta.MergeReply) time.Time {
	if reply.Moment == 0 {
		return time.Time{}
	}
	return time.Unix(0, reply.Moment).UTC()
}

// report prints the result of an undo or a redo, which is named by kind. It prints summary unless conflicts have stopped the command.
func (o *historyOptions) report(a *cli.App, kind string, reply meta.MergeReply, r revertResult, summary string) (err error) {
	lines := r.conflictLines(map[meta.MergeSide]string{meta.MergeOurs: ", kept as it is", meta.MergeTheirs: ", " + kind + "ne regardless"}, "%s by others, %s by the "+kind)
	if reply.Stopped(o.Prefer) {
		err = errs.E("", errs.Other, fmt.Sprintf("the %s conflicts with the work of others; drive %s is unchanged", kind, r.Drive), nil).
			WithHint(conflictHint(reply, o.StrategyOption == "", "add --ours to leave those paths as they are, or --theirs to "+kind+" them regardless"))
	} else {
		lines = append(append(lines, summary), r.keptLines()...)
	}
	return cmp.Or(a.Result(r, "%s", strings.Join(lines, "\n")), err)
}

func (o *historyOptions) describeUndo(historyStart int64, r *mergeResult) string {
	changes := "the changes of " + display.QuotePath(o.By)
	if since := max(o.Since, historyStart); since != 0 || o.SinceID != 0 {
		changes += " since " + cmp.Or(o.SinceID.String(), localTime(since))
	}
	if o.Until != 0 || o.UntilID != 0 {
		changes += " until " + cmp.Or(o.UntilID.String(), localTime(o.Until))
	}
	switch {
	case r.Added+r.Modified+r.Removed+r.LeftOut == 0 && len(r.Conflicts) == 0:
		return "nothing to undo: " + changes + " are undone already, or had no lasting effect"
	case o.DryRun:
		return "would undo " + changes + ": " + r.counts()
	}
	return "undid " + changes + ": " + r.counts()
}

func (o *historyOptions) runRedo(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) (err error) {
	o.Redo = true
	if o.Prefer, err = preferredSide(o.ours, o.theirs); err != nil {
		return err
	}
	reply, err := o.revert(ctx, a, mc, args[0])
	if err != nil {
		return err
	}
	r := revertResult{mergeResult: newMergeResult(reply), Redone: reply.Redone}
	verb, what := map[bool]string{false: "took back", true: "would take back"}[o.DryRun], "the last undo or restore"
	if r.Redone != "" { // the reply to a repeated call lacks it
		what = fmt.Sprintf("%s of %s", display.QuotePath(r.Redone), localTime(reply.Moment))
	}
	return o.report(a, "redo", reply, r, fmt.Sprintf("%s %s: %s", verb, what, r.counts()))
}

func (o *historyOptions) runRestore(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	if !o.IsRestore() {
		return cli.Usage("`agentdrive drive restore` needs --at TIME or --at ID").WithHint(fmt.Sprintf("list the changes with: agentdrive drive log %s %s", args[0], display.QuotePath(args[1])))
	}
	o.Path, o.Prefer = meta.RawPath(args[1]), meta.MergeTheirs
	reply, err := o.revert(ctx, a, mc, args[0])
	if err != nil {
		return err
	}
	r := revertResult{mergeResult: newMergeResult(reply), RestoredFrom: momentOf(reply)}
	verb := map[bool]string{false: "restored", true: "would restore"}[o.DryRun]
	what := display.QuotePath(args[1])
	if reply.Moment != 0 {
		what += " as it was at " + localTime(reply.Moment)
	}
	lines := []string{fmt.Sprintf("%s %s: %s", verb, what, r.counts())}
	for _, k := range r.KeptRefs {
		lines = append(lines, fmt.Sprintf("the later commits of %s in %s are kept as %s", display.QuotePath(k.Ref), display.QuotePath(k.Repository), display.QuotePath(k.As)))
	}
	return a.Result(r, "%s", strings.Join(append(lines, r.cacheLines()...), "\n"))
}

func localTime(unixNanos int64) string { return time.Unix(0, unixNanos).Format(time.DateTime) }

func describeHistory(h *admin.History) string {
	if h == nil {
		return "off"
	}
	if h.MaxBytes > 0 {
		return "kept for " + display.Age(h.KeepSeconds) + ", within " + display.Size(h.MaxBytes)
	}
	return "kept for " + display.Age(h.KeepSeconds)
}

func printHistory(w io.Writer, h *admin.History) {
	if h == nil {
		return
	}
	fmt.Fprintf(w, "\nhistory:\t%s, from %s; %d entries take %s, and earlier file data %s\n",
		describeHistory(h), h.Start.Local().Format(time.DateTime), h.Entries, display.Size(h.LogBytes), display.Size(h.DataBytes))
	if !h.Shortened.IsZero() {
		why := "a disk was nearly full"
		if h.MaxBytes > 0 {
			why = "it exceeded its limit or " + why
		}
		fmt.Fprintf(w, "warning:\tit was shortened at %s, because %s\n", h.Shortened.Local().Format(time.DateTime), why)
	}
}
