package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type historyOptions struct {
	meta.RevertCall
	path         string
	limit        int
	group        bool
	ours, theirs bool
}

// momentVar sets Unix nanoseconds.
func momentVar(p *int64) Value {
	return newValue(Text, p, func(where, text string) (int64, string, error) {
		t, err := units.ParseMoment(text, time.Now())
		if err != nil {
			return 0, "", usage("%s: %v", where, err)
		}
		return t.UnixNano(), text, nil
	})
}

func actorFlag(name *string) Flag {
	check := func(where, text string) (string, error) {
		if err := meta.CheckActor(text); err != nil {
			return "", usage("%s: %v", where, err).WithHint(errs.HintOf(err))
		}
		return text, nil
	}
	return Flag{Name: "as", Value: "NAME", To: newStringValue(Text, name, check), NoEnv: true, Help: "record changes in the drive's history as AUTHOR:NAME, instead of a generated name"}
}

func selectionFlags(by *string, since *int64) []Flag {
	return []Flag{
		{Name: "by", Value: "AUTHOR", To: stringVar(by), NoEnv: true, Help: "only the changes of this author, actor, merge or undo, as drive log names them"},
		{Name: "since", Value: "TIME", To: momentVar(since), NoEnv: true, Help: "only changes from this time on: 1h (ago), 10:42 or a date"},
	}
}

func driveHistoryCommands(in *Input) []*Command {
	o := new(historyOptions)
	drive := Arg{Name: "DRIVE", Help: "name of the drive"}
	revertFlags := func(more ...Flag) []Flag {
		dryRun := Flag{Name: "dry-run", To: boolVar(&o.DryRun), NoEnv: true, Help: "report the result without changing anything"}
		return in.adminFlags(append(more, dryRun, forceInUseFlag(&o.Force), in.progressTimeoutFlag())...)
	}
	return []*Command{
		{
			Name: "drive log", Run: o.runLog, Summary: "list who changed what in a drive",
			Help: `Needs "drive set DRIVE --history TIME". Lists the newest changes first, in local time. Repeated writes of one
author to one file are one line. With a token it shows that token's subtree.`,
			Args: []Arg{drive, {Name: "PATH", Optional: true, Help: "file or directory, from the root of the drive"}},
			Flags: in.adminFlags(append(selectionFlags(&o.By, &o.Since),
				Flag{Name: "limit", Value: "N", To: intVar(&o.limit), NoEnv: true, Help: "stop after this many changes (default: all)"},
				Flag{Name: "group-by-path", To: boolVar(&o.group), NoEnv: true, Help: "sum the changes up, with one line for each name in the directory that has them all"},
				in.tokenFileFlag(), in.proxyFlag(), in.timeoutFlag("each page"),
			)...),
			Examples: []Example{{"agentdrive drive log work /src --by sandbox/red --since 1h", ""}, {"agentdrive drive log work --group-by-path", "where the changes are"}},
		},
		{
			Name: "drive undo", Run: withProgress(o.runUndo), Summary: "take back the changes of one author",
			Help: `Returns each path that the author has changed to its earlier state, completely or not at all, and keeps the work of
all others. Where they have changed the same text file, it merges by lines. If conflicts remain, it lists them, changes
nothing and exits with 1. The undo is recorded as undo/AUTHOR, which can be undone too.`,
			Args: []Arg{drive},
			Flags: revertFlags(append(selectionFlags(&o.By, &o.Since),
				Flag{Name: "path", Value: "PATH", To: stringVar(&o.path), NoEnv: true, Help: "only the changes of this file or directory"},
				Flag{Name: "ours", To: sideVar(&o.ours, &o.Ours), NoEnv: true, Help: "in a conflict, keep the work of others; with =PATH, only there"},
				Flag{Name: "theirs", To: sideVar(&o.theirs, &o.Theirs), NoEnv: true, Help: "in a conflict, undo regardless; with =PATH, only there"},
			)...),
			Examples: []Example{{"agentdrive drive undo work --by sandbox/red --dry-run", ""}, {"agentdrive drive undo work --by undo/sandbox/red", "undo that undo"}},
		},
		{
			Name: "drive restore", Run: withProgress(o.runRestore), Summary: "return a file or directory to an earlier time",
			Help: `Replaces the path with its state from the drive's history, whoever has changed it since, and prints the time of that state.
It is at most 5 s before the given time. The path may have been deleted. "drive undo --by restore" takes it back.`,
			Args:     []Arg{drive, {Name: "PATH", Help: "file or directory, from the root of the drive"}},
			Flags:    revertFlags(Flag{Name: "at", Value: "TIME", To: momentVar(&o.At), NoEnv: true, Help: "10m (ago), 10:42 or a date"}),
			Examples: []Example{{"agentdrive drive restore work /src/main.go --at 10:42", ""}},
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
}

func (e *logEntry) String() string {
	author, path := quotePath(cmp.Or(e.Actor, e.Author)), e.Path
	if e.Via != "" {
		author += " (" + quotePath(e.Via) + ")"
	}
	if e.Dir && path != "/" {
		path += "/"
	}
	path = quotePath(path)
	if e.OldPath != "" {
		path = quotePath(e.OldPath) + " -> " + path
	}
	return fmt.Sprintf("%s  %-20s  %-6s  %s\n", e.Time.Local().Format(time.DateTime), author, e.Op, path)
}

func (o *historyOptions) runLog(ctx context.Context, a *App, in *Input) (err error) {
	c := session.Target{Config: mountd.Config{Drive: in.Args[0], Path: "/"}}
	if err := refuseHidden(c.Drive); err != nil {
		return err
	}
	if err := reach(ctx, in, &c); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	mc, claims, err := session.DialMetadata(ctx, c)
	call := meta.TimelineCall{Group: claims.Group, Drive: claims.Drive, Selection: o.Selection, Token: c.Token}
	if len(in.Args) == 2 {
		call.Path = meta.RawPath(in.Args[1])
	}
	list := []logEntry{}
	for shown, more := 0, true; more && err == nil; more = call.Cursor != "" && (o.limit == 0 || shown < o.limit) {
		var page meta.TimelineReply
		call.Limit = cmp.Or(max(o.limit-shown, 0), meta.MaxTimelinePage)
		page, err = readLog(ctx, mc, c.Drive, call, in.timeout)
		for _, e := range page.Entries {
			entry := logEntry{time.Unix(0, e.Time).UTC(), time.Unix(0, e.First).UTC(), e.Author, e.Via, e.Op, string(e.Path), string(e.OldPath), e.Dir, e.Actor}
			shown++
			if a.json || o.group {
				list = append(list, entry)
			} else if err == nil {
				err = a.print(entry.String())
			}
		}
		call.Cursor = page.Cursor
	}
	if err != nil {
		return a.explain(in, err)
	} else if o.group {
		return a.printLogGroups(groupByPath(list))
	}
	return a.result(map[string][]logEntry{"changes": list}, "")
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

// revertResult is the JSON output of an undo or restore.
type revertResult struct {
	mergeResult
	HistoryStart time.Time `json:"history_start,omitzero"`
	RestoredFrom time.Time `json:"restored_from,omitzero"`
	Warning      string    `json:"warning,omitempty"`
}

func (o *historyOptions) revert(ctx context.Context, a *App, mc *metaclient.Client, drive string) (meta.MergeReply, error) {
	var reply meta.MergeReply
	err := a.follow(ctx, mc, drive, func() (err error) {
		reply, err = mc.Timeline(drive).Revert(ctx, o.RevertCall)
		return err
	})
	a.warnUnchecked(reply.Unchecked...)
	return reply, explainTimeout(ctx, mc, drive, err, "the change is applied completely or not at all")
}

func (o *historyOptions) runUndo(ctx context.Context, a *App, mc *metaclient.Client, args []string) (err error) {
	if o.By == "" {
		return usage("`agentdrive drive undo` needs --by AUTHOR").WithHint("list the authors with: agentdrive drive log " + args[0])
	}
	if o.Prefer, err = preferredSide(o.ours, o.theirs); err != nil {
		return err
	}
	o.Path = meta.RawPath(o.path)
	reply, err := o.revert(ctx, a, mc, args[0])
	if err != nil {
		return err
	}
	r := revertResult{mergeResult: newMergeResult(reply), HistoryStart: time.Unix(0, reply.Moment).UTC(), Warning: reply.Warning}
	if r.Warning != "" {
		a.note("agentdrive: warning: %s", r.Warning)
	}
	lines := r.conflictLines(map[meta.MergeSide]string{meta.MergeOurs: ", kept as it is", meta.MergeTheirs: ", undone regardless"}, "%s by others, %s by the undo")
	if reply.Stopped(o.Prefer) {
		err = errs.E("", errs.Other, fmt.Sprintf("the undo conflicts with the work of others; drive %s is unchanged", r.Drive), nil).
			WithHint("add --ours to leave those paths as they are, or --theirs to undo them regardless")
	} else {
		lines = append(append(lines, o.describeUndo(reply.Moment, &r.mergeResult)), r.keptLines()...)
	}
	return cmp.Or(a.result(r, "%s", strings.Join(lines, "\n")), err)
}

func (o *historyOptions) describeUndo(historyStart int64, r *mergeResult) string {
	changes := fmt.Sprintf("the changes of %s since %s", quotePath(o.By), localTime(max(o.Since, historyStart)))
	switch {
	case r.Added+r.Modified+r.Removed == 0 && len(r.Conflicts) == 0:
		return "nothing to undo: " + changes + " are undone already, or had no lasting effect"
	case o.DryRun:
		return "would undo " + changes + ": " + r.counts()
	}
	return "undid " + changes + ": " + r.counts()
}

func (o *historyOptions) runRestore(ctx context.Context, a *App, mc *metaclient.Client, args []string) error {
	if o.At == 0 {
		return usage("`agentdrive drive restore` needs --at TIME").WithHint(fmt.Sprintf("list the changes with: agentdrive drive log %s %s", args[0], quotePath(args[1])))
	}
	o.Path, o.Prefer = meta.RawPath(args[1]), meta.MergeTheirs
	reply, err := o.revert(ctx, a, mc, args[0])
	if err != nil {
		return err
	}
	r := revertResult{mergeResult: newMergeResult(reply), RestoredFrom: time.Unix(0, reply.Moment).UTC()}
	verb := map[bool]string{false: "restored", true: "would restore"}[o.DryRun]
	lines := []string{fmt.Sprintf("%s %s as it was at %s: %s", verb, quotePath(args[1]), localTime(reply.Moment), r.counts())}
	for _, k := range r.KeptRefs {
		lines = append(lines, fmt.Sprintf("the later commits of %s in %s are kept as %s", quotePath(k.Ref), quotePath(k.Repository), quotePath(k.As)))
	}
	return a.result(r, "%s", strings.Join(lines, "\n"))
}

func localTime(unixNanos int64) string { return time.Unix(0, unixNanos).Format(time.DateTime) }

func describeHistory(h *admin.History) string {
	if h == nil {
		return "off"
	}
	if h.MaxBytes > 0 {
		return "kept for " + age(h.KeepSeconds) + ", within " + size(h.MaxBytes)
	}
	return "kept for " + age(h.KeepSeconds)
}

func printHistory(w io.Writer, h *admin.History) {
	if h == nil {
		return
	}
	fmt.Fprintf(w, "\nhistory:\t%s, from %s; %d entries take %s, and earlier file data %s\n",
		describeHistory(h), h.Start.Local().Format(time.DateTime), h.Entries, size(h.LogBytes), size(h.DataBytes))
	if !h.Shortened.IsZero() {
		why := "a disk was nearly full"
		if h.MaxBytes > 0 {
			why = "it exceeded its limit or " + why
		}
		fmt.Fprintf(w, "warning:\tit was shortened at %s, because %s\n", h.Shortened.Local().Format(time.DateTime), why)
	}
}
