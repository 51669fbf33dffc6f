package drivemcp

import (
	"cmp"
	"context"
	"path"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/fuseclient/pathfs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

// selection chooses changes from a history.
type selection struct {
	Since string `json:"since,omitempty" jsonschema:"Only changes from this RFC 3339 time on, or of at most an age such as 1h"`
	Path  string `json:"path,omitempty" jsonschema:"Only this file or directory"`
	inFork
}

// open returns the drive of a selection, and confines it to the subtree.
func (s *server) open(ctx context.Context, by string, in selection) (d Drive, sel meta.Selection, _ error) {
	name, err := pathfs.Clean(in.Path)
	if err != nil {
		return d, sel, err
	}
	if in.Since != "" {
		t, err := units.ParseMoment(in.Since, time.Now().UTC())
		if err != nil {
			return d, sel, errs.Invalidf("since: %v", err)
		}
		sel.Since = t.UnixNano()
	}
	if err := s.checkName(ctx); err != nil {
		return d, sel, err
	}
	d, err = s.driveOrFork(ctx, in.Fork)
	sel.By, sel.Root, sel.Path = by, meta.RawPath(d.Path), meta.RawPath(path.Join(d.Path, name))
	return d, sel, err
}

// relative names the paths of a change in the subtree, and reports whether they are in it. old may be empty.
func (d Drive) relative(name, old string) (_, _ string, ok bool) {
	if name, ok = within(d.Path, name); ok && old != "" {
		old, ok = within(d.Path, old)
	}
	return name, old, ok
}

type logArgs struct {
	By     string `json:"by,omitempty" jsonschema:"Only entries with this author, actor or via"`
	Cursor string `json:"cursor,omitempty" jsonschema:"Continue an answer that was cut"`
	selection
}

type logEntry struct {
	Time    string `json:"time"`
	Author  string `json:"author"`
	Via     string `json:"via,omitempty" jsonschema:"The merge, rollback, undo or restore that made the change"`
	Op      string `json:"op"`
	Path    string `json:"path"`
	OldPath string `json:"oldPath,omitempty"`
	Actor   string `json:"actor,omitempty" jsonschema:"The mount, connection or task, among all that share the author"`
}

type logPage struct {
	You       string     `json:"you" jsonschema:"The actor of your own changes, and of no others"`
	Note      string     `json:"note,omitempty"`
	Entries   []logEntry `json:"entries"`
	Truncated string     `json:"truncated,omitempty"`
}

func (s *server) log(ctx context.Context, in logArgs) (logPage, error) {
	d, sel, err := s.open(ctx, in.By, in.selection)
	if err != nil {
		return logPage{}, err
	}
	// A cursor is valid only at the end of a page, so a page that is too large is read again.
	for limit := meta.DefaultTimelinePage; ; limit /= 2 {
		page, err := s.Meta.Timeline(d.Info.Name).Log(ctx, meta.TimelineCall{Selection: sel, Limit: limit, Cursor: in.Cursor, Account: s.Author})
		out := logPage{You: s.Author + ":" + s.Actor, Entries: []logEntry{}}
		if s.Anonymous {
			out.You, out.Note = "", "your client keeps no MCP session, so each call is another actor; add ?as=NAME to the server's URL"
		}
		var room budget
		fits := true
		for _, e := range page.Entries {
			name, old, _ := d.relative(string(e.Path), string(e.OldPath)) // the servers apply Root
			item := logEntry{formatTime(e.Time), e.Author, e.Via, string(e.Op), name, old, e.Actor}
			fits = room.take(len(item.Time) + len(item.Author) + len(item.Actor) + len(item.Via) + len(item.Path) + len(item.OldPath))
			out.Entries = append(out.Entries, item)
		}
		if page.Cursor != "" {
			out.Truncated = "there may be older changes; continue with cursor " + page.Cursor
		}
		if fits || limit == 1 {
			return out, err
		}
	}
}

func formatTime(unixNanos int64) string {
	return time.Unix(0, unixNanos).UTC().Format(time.RFC3339Nano)
}

type undoArgs struct {
	By     string `json:"by" jsonschema:"An actor, author or via from log. For your own changes give its field you, because others can share your author. undo/AUTHOR takes back an undo"`
	Prefer string `json:"prefer,omitempty" jsonschema:"Who wins conflicts: ours keeps the work of others, theirs undoes regardless. By default they stop the undo"`
	DryRun bool   `json:"dryRun,omitempty" jsonschema:"Answer as an undo would, but change nothing"`
	selection
}

type undoResult struct {
	mergeResult
	HistoryStart string `json:"historyStart" jsonschema:"Earlier changes are unknown, and stay"`
	Warning      string `json:"warning,omitempty"`
}

func (s *server) undo(ctx context.Context, in undoArgs) (out undoResult, _ error) {
	prefer := meta.MergeSide(in.Prefer)
	if side := cmp.Or(prefer, meta.MergeOurs); in.By == "" || side != meta.MergeOurs && side != meta.MergeTheirs {
		return out, errs.Invalidf("by must name an author, and prefer must be ours or theirs if it is given")
	}
	d, sel, err := s.open(ctx, in.By, in.selection)
	if err != nil {
		return out, err
	} else if d.Path != "/" || d.Mode != meta.ReadWrite { // it follows files that others have moved, also out of a subtree
		return out, denied("undo needs write access to all of drive %s, but yours is %s at %s", d.Name, d.Mode, d.Path)
	}
	r, err := s.Meta.Timeline(d.Info.Name).Revert(ctx, meta.RevertCall{Selection: sel, Prefer: prefer, DryRun: in.DryRun})
	out = undoResult{newMergeResult(r), formatTime(r.Moment), r.Warning}
	if err == nil && r.Stopped(prefer) {
		err = errs.Invalidf("nothing was undone, because others have also changed %d paths, among them %q; "+
			"set prefer to ours to leave those as they are, or to theirs to undo them regardless", r.ConflictCount, out.Conflicts)
	}
	return out, err
}
