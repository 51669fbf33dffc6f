package drivemcp

import (
	"context"
	"path"
	"time"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// selection chooses changes from a history.
type selection struct {
	Since string `json:"since,omitempty" jsonschema:"Only changes from this RFC 3339 time or this entry's id on, or of at most an age such as 1h"`
	Until string `json:"until,omitempty" jsonschema:"Only changes up to and including this time or entry"`
	Path  string `json:"path,omitempty" jsonschema:"Only this file or directory"`
	inFork
}

// open returns the drive of a selection, and confines it to the subtree.
func (s *server) open(ctx context.Context, by string, in selection) (d Drive, sel meta.Selection, _ error) {
	name, err := pathfs.Clean(in.Path)
	if err != nil {
		return d, sel, err
	}
	if sel.Since, sel.SinceID, err = meta.ParseTimeOrID(in.Since, time.Now().UTC()); err != nil {
		return d, sel, errs.Invalidf("since: %v", err)
	}
	if sel.Until, sel.UntilID, err = meta.ParseTimeOrID(in.Until, time.Now().UTC()); err != nil {
		return d, sel, errs.Invalidf("until: %v", err)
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
	ID      string `json:"id"`
	Time    string `json:"time"`
	Author  string `json:"author"`
	Via     string `json:"via,omitempty" jsonschema:"The merge, rollback, undo, restore or redo that made the change"`
	Op      string `json:"op"`
	Path    string `json:"path"`
	OldPath string `json:"oldPath,omitempty"`
	Actor   string `json:"actor,omitempty" jsonschema:"The mount, connection or task, among all that share the author"`
}

type logPage struct {
	You        string     `json:"you" jsonschema:"The actor of your own changes, and of no others"`
	YourAuthor string     `json:"yourAuthor" jsonschema:"The author of your own changes, which others can share"`
	Note       string     `json:"note,omitempty"`
	Entries    []logEntry `json:"entries"`
	Truncated  string     `json:"truncated,omitempty"`
}

func (s *server) log(ctx context.Context, in logArgs) (logPage, error) {
	d, sel, err := s.open(ctx, in.By, in.selection)
	if err != nil {
		return logPage{}, err
	}
	// A cursor is valid only at the end of a page, so a page that is too large is read again.
	for limit := meta.DefaultTimelinePage; ; limit /= 2 {
		page, err := s.Meta.Timeline(d.Info.Name).Log(ctx, meta.TimelineCall{Selection: sel, Limit: limit, Cursor: in.Cursor, Account: s.Author})
		out := logPage{You: s.Author + ":" + s.Actor, YourAuthor: s.Author, Entries: []logEntry{}}
		if s.Anonymous {
			out.You, out.Note = "", "your client keeps no MCP session, so each call is another actor; add ?as=NAME to the server's URL"
		}
		var room budget
		fits := true
		for _, e := range page.Entries {
			name, old, _ := d.relative(string(e.Path), string(e.OldPath)) // the servers apply Root
			item := logEntry{e.ID.String(), formatTime(e.Time), e.Author, e.Via, string(e.Op), name, old, e.Actor}
			fits = room.take(len(item.ID) + len(item.Time) + len(item.Author) + len(item.Actor) + len(item.Via) + len(item.Path) + len(item.OldPath))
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

// formatTime returns "" for 0, which is the time in the reply to a repeated call.
func formatTime(unixNanos int64) string {
	if unixNanos == 0 {
		return ""
	}
	return time.Unix(0, unixNanos).UTC().Format(time.RFC3339Nano)
}

// revertArgs are the arguments that undo, restore and redo share.
type revertArgs struct {
	StrategyOption string   `json:"strategyOption,omitempty" jsonschema:"ours or theirs, as git's -X: that side wins only the conflicting lines"`
	Exclude        []string `json:"exclude,omitempty" jsonschema:"Patterns to leave out, as in .gitignore"`
	Gitignore      bool     `json:"gitignore,omitempty" jsonschema:"Leave out what .gitignore files match"`
	DryRun         bool     `json:"dryRun,omitempty" jsonschema:"Give the same answer, but change nothing"`
}

// conflictArgs choose whole files in the conflicts of an undo or a redo.
type conflictArgs struct {
	Prefer string   `json:"prefer,omitempty" jsonschema:"Who wins conflicts: ours keeps the work of others, theirs goes back regardless. By default they stop the call"`
	Ours   []string `json:"ours,omitempty" jsonschema:"Paths in which ours wins conflicts"`
	Theirs []string `json:"theirs,omitempty" jsonschema:"Paths in which theirs wins conflicts"`
}

type undoArgs struct {
	By string `json:"by" jsonschema:"An actor, author or via from log. For your own changes give its field you, because others can share your author"`
	selection
	conflictArgs
	revertArgs
}

type undoResult struct {
	mergeResult
	HistoryStart string `json:"historyStart" jsonschema:"Earlier changes are unknown, and stay"`
}

func (s *server) undo(ctx context.Context, in undoArgs) (undoResult, error) {
	if in.By == "" {
		return undoResult{}, errs.Invalidf("by must name an author")
	}
	d, sel, err := s.open(ctx, in.By, in.selection)
	if err != nil {
		return undoResult{}, err
	}
	r, err := s.takeBack(ctx, d, "undo", meta.RevertCall{Selection: sel}, in.conflictArgs, in.revertArgs)
	return undoResult{newMergeResult(r), formatTime(r.Moment)}, err
}

type redoArgs struct {
	conflictArgs
	revertArgs
	inFork
}

type redoResult struct {
	mergeResult
	Redone string `json:"redone" jsonschema:"The via of the undo or restore that is taken back"`
}

func (s *server) redo(ctx context.Context, in redoArgs) (redoResult, error) {
	d, sel, err := s.open(ctx, "", selection{inFork: in.inFork})
	if err != nil {
		return redoResult{}, err
	}
	r, err := s.takeBack(ctx, d, "redo", meta.RevertCall{Selection: sel, Redo: true}, in.conflictArgs, in.revertArgs)
	return redoResult{newMergeResult(r), r.Redone}, err
}

// takeBack runs the call of the tool undo or redo. Conflicts are an error.
func (s *server) takeBack(ctx context.Context, d Drive, tool string, call meta.RevertCall, sides conflictArgs, in revertArgs) (r meta.MergeReply, err error) {
	call.Prefer, call.Ours, call.Theirs = meta.MergeSide(sides.Prefer), meta.RawPaths(sides.Ours), meta.RawPaths(sides.Theirs)
	if call.Prefer != "" && call.Prefer != meta.MergeOurs && call.Prefer != meta.MergeTheirs {
		return r, errs.Invalidf("prefer must be ours or theirs if it is given")
	}
	if r, err = s.revert(ctx, d, tool, call, in); err == nil && r.Stopped(call.Prefer) {
		err = errs.Invalidf("nothing was %[1]sne, because others have also changed %[2]d paths, among them %[3]q; "+
			"%[4]sset prefer to ours to leave those as they are, or to theirs to %[1]s them regardless",
			tool, r.ConflictCount, newMergeResult(r).Conflicts, suggestStrategy(r, in.StrategyOption == ""))
	}
	return r, err
}

// revert needs the whole drive, because an undo follows files that others have moved, and a redo takes back the undo of anybody.
func (s *server) revert(ctx context.Context, d Drive, tool string, call meta.RevertCall, in revertArgs) (meta.MergeReply, error) {
	if d.Path != "/" || d.Mode != meta.ReadWrite {
		return meta.MergeReply{}, denied("%s needs write access to all of drive %s, but yours is %s at %s", tool, d.Name, d.Mode, d.Path)
	}
	call.StrategyOption, call.Exclude, call.Gitignore, call.DryRun = meta.MergeSide(in.StrategyOption), in.Exclude, in.Gitignore, in.DryRun
	return s.Meta.Timeline(d.Info.Name).Revert(ctx, call)
}

type restoreArgs struct {
	Path string `json:"path" jsonschema:"A file or directory, which may have been deleted"`
	At   string `json:"at" jsonschema:"The id of a log entry for the state after it, an RFC 3339 time, or an age such as 10m"`
	revertArgs
	inFork
}

type restoreResult struct {
	mergeResult
	RestoredFrom string `json:"restoredFrom"`
}

// restore refuses a time that cannot be met exactly, because a tool cannot warn before it acts.
func (s *server) restore(ctx context.Context, in restoreArgs) (restoreResult, error) {
	if in.Path == "" || in.At == "" {
		return restoreResult{}, errs.Invalidf("give path and at")
	}
	at, id, err := meta.ParseTimeOrID(in.At, time.Now().UTC())
	if err != nil {
		return restoreResult{}, errs.Invalidf("at: %v", err)
	}
	d, sel, err := s.open(ctx, "", selection{Path: in.Path, inFork: in.inFork})
	if err != nil {
		return restoreResult{}, err
	}
	r, err := s.revert(ctx, d, "restore", meta.RevertCall{Selection: sel, At: at, AtID: id, Exact: true, Prefer: meta.MergeTheirs}, in.revertArgs)
	return restoreResult{newMergeResult(r), formatTime(r.Moment)}, err
}
