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
	Via       string `json:"via,omitempty" doc:"merge/FORK, update/PARENT, rollback/SNAPSHOT, undo/AUTHOR or restore"`
	Op        string `json:"op"`
	Path      string `json:"path" doc:"Bytes that are not UTF-8 are replaced"`
	OldPath   string `json:"oldPath,omitempty"`
	Directory bool   `json:"directory,omitempty"`
	Actor     string `json:"actor,omitempty" doc:"AUTHOR:NAME of the mount, MCP connection or task"`
}

// DriveUndo asks to take back the changes of one author.
type DriveUndo struct {
	By     string   `json:"by" required:"true" doc:"The author, actor or via of entries in the log"`
	Since  string   `json:"since,omitempty" doc:"An RFC 3339 time, or an age such as 1h"`
	Path   string   `json:"path,omitempty" doc:"Only this file or directory"`
	Prefer string   `json:"prefer,omitempty" enum:"ours,theirs" doc:"Who wins conflicts: ours keeps the work of others, theirs undoes regardless"`
	Ours   []string `json:"ours,omitempty" doc:"Files and directories in which ours wins conflicts"`
	Theirs []string `json:"theirs,omitempty" doc:"Files and directories in which theirs wins conflicts"`
	DryRun bool     `json:"dryRun,omitempty" doc:"Answer as an undo would, but change nothing"`
	Force  bool     `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`
}

// DriveRestore asks to return a path to an earlier time.
type DriveRestore struct {
	Path   string `json:"path" required:"true" doc:"A file or directory, which may have been deleted"`
	At     string `json:"at" required:"true" doc:"An RFC 3339 time, or an age such as 10m"`
	DryRun bool   `json:"dryRun,omitempty" doc:"Answer as a restore would, but change nothing"`
	Force  bool   `json:"force,omitempty" doc:"Also replace and remove files that programs have locked or open for writing"`
}

// RevertResult is the result of an undo or a restore.
type RevertResult struct {
	MergeResult
	HistoryStart string `json:"historyStart,omitempty" doc:"For an undo: earlier changes are unknown, and stay"`
	RestoredFrom string `json:"restoredFrom,omitempty" doc:"For a restore: the time of the state that it used"`
	Warning      string `json:"warning,omitempty" doc:"For an undo: the history was cut, so changes are missing"`
}

var (
	byParam    = api.Param{Name: "by", Doc: "Only the changes of this author, actor or via, as the log names them"}
	sinceParam = api.Param{Name: "since", Doc: "Only changes from this RFC 3339 time on, or of at most an age such as 1h"}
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
				byParam, sinceParam, {Name: "path", Doc: "Only this file or directory tree; the default is all that the caller may read"},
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
	}
}

// parseMoment returns Unix nanoseconds, or 0 for no text.
func parseMoment(field, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	t, err := units.ParseMoment(text, time.Now().UTC())
	if err != nil {
		return 0, errs.E("", errs.Invalid, fmt.Sprintf("%s: %v", field, err), nil)
	}
	return t.UnixNano(), nil
}

// openSelection returns the request's drive, and a selection that is confined to the caller's subtree.
func (s *Service) openSelection(ctx context.Context, req *api.Request, mode meta.MountMode, by, since, name string) (*resource, meta.Selection, error) {
	sel := meta.Selection{By: s.viaInCluster(req.Workspace, by)}
	r, err := s.open(ctx, req, readSome)
	if err != nil {
		return nil, sel, err
	}
	all, err := s.allowed(ctx, req, r, readSomeFiles)
	if err != nil {
		return nil, sel, err
	}
	name, pathErr := cleanPath(cmp.Or(name, all.path))
	sel.Root, sel.Path = meta.RawPath(all.path), meta.RawPath(name)
	sel.Since, err = parseMoment("since", since)
	if err := cmp.Or(pathErr, err); err != nil {
		return nil, sel, err
	}
	return r, sel, s.authorize(ctx, req, r, access{path: name, mode: mode, files: true})
}

func (s *Service) retention(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, readSome)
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
	r, err := s.open(ctx, req, writeFiles)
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
	r, sel, err := s.openSelection(ctx, req, meta.ReadOnly, q.Get("by"), q.Get("since"), q.Get("path"))
	if err != nil {
		return nil, err
	}
	page, err := s.Meta.Timeline(s.info(r).Name).Log(ctx, meta.TimelineCall{Selection: sel, Limit: limit, Cursor: q.Get("cursor"), Account: s.viewer(req.Principal)})
	out := DriveLog{Entries: make([]DriveLogEntry, len(page.Entries)), NextCursor: page.Cursor}
	for i, e := range page.Entries {
		out.Entries[i] = DriveLogEntry{timestamp(e.Time), timestamp(e.First), e.Author, e.Via, string(e.Op), string(e.Path), string(e.OldPath), e.Dir, e.Actor}
	}
	return out, err
}

func (s *Service) undo(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveUndo)
	r, sel, err := s.openSelection(ctx, req, meta.ReadWrite, in.By, in.Since, in.Path)
	if err == nil { // an undo follows files that others have moved, also out of a subtree
		err = s.authorize(ctx, req, r, writeFiles)
	}
	if err != nil {
		return nil, err
	}
	call := meta.RevertCall{
		Selection: sel, Prefer: meta.MergeSide(in.Prefer), Ours: meta.RawPaths(in.Ours), Theirs: meta.RawPaths(in.Theirs), DryRun: in.DryRun, Force: in.Force,
	}
	reply, err := s.Meta.Timeline(s.info(r).Name).Revert(asCaller(ctx, req), call)
	result := RevertResult{MergeResult: renderMerge(r.Name, reply), HistoryStart: timestamp(reply.Moment), Warning: reply.Warning}
	if err != nil || !reply.Stopped(call.Prefer) {
		return result, err
	}
	return nil, conflictProblem(result.MergeResult,
		`nothing was undone, because others have changed the same paths; set prefer to "ours" to leave those as they are, or to "theirs" to undo them regardless`)
}

func (s *Service) restore(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*DriveRestore)
	at, err := parseMoment("at", in.At)
	if err != nil {
		return nil, err
	} else if at == 0 || in.Path == "" {
		return nil, errs.E("", errs.Invalid, "a restore needs path and at", nil)
	}
	r, sel, err := s.openSelection(ctx, req, meta.ReadWrite, "", "", in.Path)
	if err != nil {
		return nil, err
	}
	call := meta.RevertCall{Selection: sel, At: at, Prefer: meta.MergeTheirs, DryRun: in.DryRun, Force: in.Force}
	reply, err := s.Meta.Timeline(s.info(r).Name).Revert(asCaller(ctx, req), call)
	return RevertResult{MergeResult: renderMerge(r.Name, reply), RestoredFrom: timestamp(reply.Moment)}, err
}
