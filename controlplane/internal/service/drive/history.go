package drive

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

// DriveRetention says how long a drive keeps the history of its changes.
type DriveRetention struct {
	Keep        string  `json:"keep" required:"true" doc:"A time such as 24h or 7d; 0 turns the history off and deletes it"`
	Start       string  `json:"start,omitempty" readOnly:"true" doc:"Of the oldest state; absent if the history is off"`
	ShortenedAt string  `json:"shortenedAt,omitempty" readOnly:"true" doc:"When a nearly full disk or maxBytes last expired it early"`
	MaxBytes    *uint64 `json:"maxBytes,omitempty" doc:"The oldest changes are cut while it takes more space; 0 removes the limit, and without the field it stays"`
}

// DriveLog is a page of changes, newest first.
type DriveLog struct {
	Entries    []DriveLogEntry `json:"entries"`
	NextCursor string          `json:"nextCursor,omitempty" doc:"A page that has one may be short, or empty"`
}

// DriveLogEntry is one change, or several writes of one author to one file.
type DriveLogEntry struct {
	Time      string `json:"time" doc:"Of the last write"`
	First     string `json:"first" doc:"The time of the first write"`
	Author    string `json:"author"`
	Via       string `json:"via,omitempty" doc:"merge/FORK, update/PARENT, rollback/SNAPSHOT, undo/AUTHOR, restore or redo"`
	Op        string `json:"op"`
	Path      string `json:"path" doc:"Bytes that are not UTF-8 are replaced"`
	OldPath   string `json:"oldPath,omitempty"`
	Directory bool   `json:"directory,omitempty"`
	Actor     string `json:"actor,omitempty" doc:"AUTHOR:NAME of the mount, MCP connection or task"`
	ID        string `json:"id,omitempty" doc:"For since, until and at"`
}

// DriveUndo asks to take back the changes of one author.
type DriveUndo struct {
	By     string   `json:"by" required:"true" doc:"The author, actor or via of entries in the log"`
	Since  string   `json:"since,omitempty" doc:"An RFC 3339 time, an age such as 1h, or the id of the first entry to undo"`
	Until  string   `json:"until,omitempty" doc:"Likewise, the last time or entry to undo"`
	Exact  bool     `json:"exact,omitempty" doc:"Fail instead of warning if a time cannot be met exactly"`
	Path   string   `json:"path,omitempty" doc:"Only this file or directory"`
	Prefer string   `json:"prefer,omitempty" enum:"ours,theirs" doc:"Who wins conflicts: ours keeps the work of others, theirs undoes regardless"`
	Ours   []string `json:"ours,omitempty" doc:"Files and directories in which ours wins conflicts"`
	Theirs []string `json:"theirs,omitempty" doc:"Files and directories in which theirs wins conflicts"`
	DryRun bool     `json:"dryRun,omitempty" doc:"Answer as an undo would, but change nothing"`
	Force  bool     `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`
	RevertOptions
}

// RevertOptions are the options that an undo, a restore and a redo share with a merge.
type RevertOptions struct {
	StrategyOption string   `json:"strategyOption,omitempty" doc:"ours or theirs, as git's -X: that side wins conflicting lines, and all other edits are merged"`
	Exclude        []string `json:"exclude,omitempty" doc:"Leave out what these lines of a .gitignore would match"`
	Gitignore      bool     `json:"gitignore,omitempty" doc:"Leave out what .gitignore files match"`
}

// DriveRedo asks to take back the last undo or restore.
type DriveRedo struct {
	Prefer string   `json:"prefer,omitempty" enum:"ours,theirs" doc:"Who wins conflicts: ours keeps the work since, theirs redoes regardless"`
	Ours   []string `json:"ours,omitempty" doc:"Files and directories in which ours wins conflicts"`
	Theirs []string `json:"theirs,omitempty" doc:"Files and directories in which theirs wins conflicts"`
	DryRun bool     `json:"dryRun,omitempty" doc:"Answer as a redo would, but change nothing"`
	Force  bool     `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`
	RevertOptions
}

// DriveRestore asks to return a path to an earlier time.
type DriveRestore struct {
	Path   string `json:"path" required:"true" doc:"A file or directory, which may have been deleted"`
	At     string `json:"at" required:"true" doc:"An RFC 3339 time, an age such as 10m, or the id of a log entry for the state after it"`
	Exact  bool   `json:"exact,omitempty" doc:"Fail instead of warning if the time cannot be met exactly"`
	DryRun bool   `json:"dryRun,omitempty" doc:"Answer as a restore would, but change nothing"`
	Force  bool   `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`
	RevertOptions
}

// RevertResult is the result of an undo, a restore or a redo.
type RevertResult struct {
	MergeResult
	HistoryStart string `json:"historyStart,omitempty" doc:"For an undo: earlier changes are unknown, and stay"`
	RestoredFrom string `json:"restoredFrom,omitempty" doc:"For a restore: the time of the state that it used"`
	Redone       string `json:"redone,omitempty" doc:"For a redo: the via of the undo or restore that it takes back"`
}

var (
	byParam    = api.Param{Name: "by", Doc: "Only the changes of this author, actor or via, as the log names them"}
	sinceParam = api.Param{Name: "since", Doc: "Only changes from this RFC 3339 time or this entry's id on, or of at most an age such as 1h"}
	untilParam = api.Param{Name: "until", Doc: "Only changes up to and including this time or entry"}
)

func (s *Service) historyRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodPut, Path: "/drives/{driveName}/retention", ID: "SetDriveRetention",
			Doc: "Set how long a drive keeps the history of its changes.", Body: DriveRetention{}, Reply: DriveRetention{}, Do: s.setRetention,
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/retention", ID: "GetDriveRetention", Access: api.Workload,
			Doc: "Get how long a drive keeps the history of its changes.", Reply: DriveRetention{}, Do: s.retention,
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/log", ID: "GetDriveLog", Access: api.Workload,
			Doc: "List who changed what, newest first.", Reply: DriveLog{}, Do: s.log,
			Query: []api.Param{
				byParam, sinceParam, untilParam, {Name: "path", Doc: "Only this file or directory tree; the default is all that the caller may read"},
				{Name: "cursor", Doc: "nextCursor of the previous page"}, {Name: "limit", Doc: "Entries per page: 100 by default, at most 1000", Integer: true},
			},
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/undo", ID: "UndoDriveChanges", Access: api.Workload,
			Doc:  "Take back the changes of one author, and keep all other work. Conflicts and files in use give status 409.",
			Body: DriveUndo{}, Reply: RevertResult{}, Conflict: MergeFailure{}, Do: s.undo,
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/restore", ID: "RestoreDrivePath", Access: api.Workload,
			Doc:  "Return a file or directory to an earlier time. Files in use give status 409.",
			Body: DriveRestore{}, Reply: RevertResult{}, Do: s.restore,
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/redo", ID: "RedoDriveChanges", Access: api.Workload,
			Doc:  "Take back the last undo or restore that is still in effect. Conflicts and files in use give status 409.",
			Body: DriveRedo{}, Reply: RevertResult{}, Conflict: MergeFailure{}, Do: s.redo,
		},
	}
}

// parseTimeOrID is meta.ParseTimeOrID for a field of a request.
func parseTimeOrID(field, text string) (int64, meta.EntryID, error) {
	t, id, err := meta.ParseTimeOrID(text, time.Now().UTC())
	if err != nil {
		return 0, 0, errs.E("", errs.Invalid, fmt.Sprintf("%s: %v", field, err), nil)
	}
	return t, id, nil
}

// selectionText is a meta.Selection as a request gives it.
type selectionText struct{ by, since, until, path string }

// selectionIn reads the selection of a path from a request's query.
func selectionIn(req *api.Request, path string) selectionText {
	return selectionText{req.Query.Get("by"), req.Query.Get("since"), req.Query.Get("until"), path}
}

// openSelection returns the request's drive, and a selection that is confined to the caller's subtree.
func (s *Service) openSelection(ctx context.Context, req *api.Request, need func(path string) access, in selectionText) (*resource, meta.Selection, error) {
	sel := meta.Selection{By: s.viaInCluster(req.Workspace, in.by), Path: meta.RawPath(in.path)}
	r, err := s.open(ctx, req, toDescribe)
	if err == nil {
		err = s.confine(ctx, req, r, need, &sel.Root, &sel.Path)
	}
	if err != nil {
		return nil, sel, err
	}
	var sinceErr error
	sel.Since, sel.SinceID, sinceErr = parseTimeOrID("since", in.since)
	sel.Until, sel.UntilID, err = parseTimeOrID("until", in.until)
	return r, sel, cmp.Or(sinceErr, err)
}

func (s *Service) retention(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toDescribe)
	if err != nil {
		return nil, err
	}
	h, err := s.Meta.History(ctx, s.info(r).Name, false)
	if err != nil || h.Timeline == nil {
		return DriveRetention{Keep: "0s"}, err
	}
	out := DriveRetention{Keep: h.Timeline.Keep.String(), Start: timestamp(h.Timeline.Start)}
	if h.Timeline.MaxBytes != 0 {
		out.MaxBytes = &h.Timeline.MaxBytes
	}
	if h.Timeline.Shortened != 0 {
		out.ShortenedAt = timestamp(h.Timeline.Shortened)
	}
	return out, nil
}

func (s *Service) setRetention(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveRetention)
	keep, err := units.ParseInterval(in.Keep)
	if err != nil {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("keep is %.40q, but must be a time such as 24h or 7d, or 0", in.Keep), nil)
	} else if keep == 0 && in.MaxBytes != nil && *in.MaxBytes > 0 {
		return nil, errs.E("", errs.Invalid, "a keep of 0 deletes the history with its limit; leave out maxBytes", nil)
	}
	r, err := s.open(ctx, req, toManageHistory)
	if err == nil {
		err = s.Meta.Timeline(s.info(r).Name).SetKeep(ctx, keep)
	}
	if err == nil && keep > 0 && in.MaxBytes != nil {
		err = s.Meta.Timeline(s.info(r).Name).SetMaxBytes(ctx, *in.MaxBytes)
	}
	if err != nil {
		return nil, err
	}
	return s.retention(ctx, req)
}

func (s *Service) log(ctx context.Context, req *api.Request) (any, error) {
	q := req.Query
	limit, err := strconv.Atoi(cmp.Or(q.Get("limit"), strconv.Itoa(meta.DefaultTimelinePage)))
	if err != nil || limit < 1 || limit > meta.MaxTimelinePage {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("limit must be an integer from 1 to %d", meta.MaxTimelinePage), nil)
	}
	r, sel, err := s.openSelection(ctx, req, toRead, selectionIn(req, q.Get("path")))
	if err != nil {
		return nil, err
	}
	page, err := s.Meta.Timeline(s.info(r).Name).Log(ctx, meta.TimelineCall{Selection: sel, Limit: limit, Cursor: q.Get("cursor"), Account: s.viewer(req.Principal)})
	out := DriveLog{Entries: make([]DriveLogEntry, len(page.Entries)), NextCursor: page.Cursor}
	for i, e := range page.Entries {
		out.Entries[i] = DriveLogEntry{timestamp(e.Time), timestamp(e.First), e.Author, e.Via, string(e.Op), string(e.Path), string(e.OldPath), e.Dir, e.Actor, e.ID.String()}
	}
	return out, err
}

func (s *Service) undo(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveUndo)
	r, sel, err := s.openSelection(ctx, req, toWrite, selectionText{in.By, in.Since, in.Until, in.Path})
	if err != nil {
		return nil, err
	}
	return s.revert(ctx, req, r, in.RevertOptions, meta.RevertCall{
		Selection: sel, Exact: in.Exact, Prefer: meta.MergeSide(in.Prefer), Ours: meta.RawPaths(in.Ours), Theirs: meta.RawPaths(in.Theirs), DryRun: in.DryRun, Force: in.Force,
	})
}

func (s *Service) redo(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveRedo)
	r, sel, err := s.openSelection(ctx, req, toWrite, selectionText{})
	if err != nil {
		return nil, err
	}
	return s.revert(ctx, req, r, in.RevertOptions, meta.RevertCall{
		Selection: sel, Redo: true, Prefer: meta.MergeSide(in.Prefer), Ours: meta.RawPaths(in.Ours), Theirs: meta.RawPaths(in.Theirs), DryRun: in.DryRun, Force: in.Force,
	})
}

func (s *Service) restore(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveRestore)
	at, id, err := parseTimeOrID("at", in.At)
	if err != nil {
		return nil, err
	} else if in.At == "" || in.Path == "" {
		return nil, errs.E("", errs.Invalid, "a restore needs path and at", nil)
	}
	r, sel, err := s.openSelection(ctx, req, toWrite, selectionText{path: in.Path})
	if err != nil {
		return nil, err
	}
	return s.revert(ctx, req, r, in.RevertOptions, meta.RevertCall{Selection: sel, At: at, AtID: id, Exact: in.Exact, Prefer: meta.MergeTheirs, DryRun: in.DryRun, Force: in.Force})
}

// revert runs an undo, a restore or a redo.
func (s *Service) revert(ctx context.Context, req *api.Request, r *resource, o RevertOptions, call meta.RevertCall) (any, error) {
	call.StrategyOption, call.Exclude, call.Gitignore = meta.MergeSide(o.StrategyOption), o.Exclude, o.Gitignore
	if err := s.authorizeRevert(ctx, req, r, &call); err != nil {
		return nil, err
	}
	reply, err := s.mergeOnce(ctx, req, r, func(ctx context.Context, request uint64) (meta.MergeReply, error) {
		call.Request = request
		return s.Meta.Timeline(s.info(r).Name).Revert(asCaller(ctx, req), call)
	})
	result, kind := RevertResult{MergeResult: renderMerge(r.Name, reply)}, "undo"
	switch {
	case call.Redo:
		result.Redone, kind = s.viaInWorkspace(req.Workspace, reply.Redone), "redo"
	case reply.Moment == 0: // the reply to a repeated call
	case call.IsRestore():
		result.RestoredFrom = timestamp(reply.Moment)
	default:
		result.HistoryStart = timestamp(reply.Moment)
	}
	if err != nil || !reply.Stopped(call.Prefer) {
		return result, err
	}
	return nil, conflictProblem(result.MergeResult, fmt.Sprintf(`nothing was %[1]sne, because others have changed the same paths; `+
		`%[2]sset prefer to "ours" to leave those as they are, or to "theirs" to %[1]s them regardless`, kind, suggestStrategy(reply, o.StrategyOption == "")))
}
