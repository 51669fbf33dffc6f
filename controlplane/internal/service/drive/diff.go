package drive

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// DriveDiff is a page of differences.
type DriveDiff struct {
	Changes    []DriveChange `json:"changes"`
	NextCursor string        `json:"nextCursor,omitempty" doc:"Valid for a minute"`

	GitPrograms []string `json:"gitPrograms,omitempty" doc:"On the first page: hooks and other changes that can make git run a program, even if path, exclude or gitignore leave them out; the first 500"`
}

// DriveChange is one difference.
type DriveChange struct {
	Kind    string       `json:"kind" required:"true" enum:"added,removed,modified,renamed"`
	Path    string       `json:"path" required:"true" doc:"Bytes that are not UTF-8 are replaced"`
	Written bool         `json:"written,omitempty" doc:"A file on both sides was written, even if with the same bytes"`
	Old     *ChangedFile `json:"old,omitempty"`
	New     *ChangedFile `json:"new,omitempty"`
	Folded  uint64       `json:"folded,omitempty" doc:"With fold: this directory stands for so many changes"`
	Ignored bool         `json:"ignored,omitempty" doc:"With fold: a file that git ignores, or a change in a folded directory that can make git run a program"`
	Lines   *FilePatch   `json:"lines,omitempty" doc:"With lines, as far as their limits allow"`
}

// ChangedFile is one side of a difference.
type ChangedFile struct {
	Path        string `json:"path"`
	EscapedPath string `json:"escapedPath" doc:"The exact path, percent-encoded for use in a query"`
	Type        string `json:"type" enum:"directory,file,symlink,special"`
	Size        uint64 `json:"size"`
	Mode        string `json:"mode" doc:"Permission bits, in octal"`
	UID         uint32 `json:"uid"`
	GID         uint32 `json:"gid"`
}

// FilePatch is the line diff of one file.
type FilePatch struct {
	Patch   string `json:"patch" doc:"The hunks of a unified diff; empty if the content is the same"`
	Omitted string `json:"omitted,omitempty" enum:"binary,large" doc:"Why the lines were not compared"`
}

func (s *Service) diffRoutes() []api.Route {
	from := api.Param{Name: "from", Doc: "The old side: NAME or NAME@SNAPSHOT. The default for a fork is its state when it was made or last merged"}
	side := api.Param{Name: "side", Doc: "For a fork, without from: parent shows what its parent has changed since their common base", Enum: []string{"fork", "parent"}}
	fold := api.Param{Name: "fold", Doc: "List each .git and each ignored directory below path as one change, after all others", Enum: []string{"true", "false"}}
	lines := api.Param{Name: "lines", Doc: "Add the lines of the first changes that are neither folded nor ignored: about 300 files, 20,000 lines or 1 MiB", Enum: []string{"true", "false"}}
	selection := []api.Param{
		from, side, byParam, sinceParam, untilParam, {Name: "path", Doc: "Only this file or directory tree"},
		{Name: "exclude", Doc: "Leave out what this line of a .gitignore would match", Repeated: true},
		{Name: "gitignore", Doc: "Leave out what the new side's .gitignore files match", Enum: []string{"true", "false"}},
	}
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/diff", ID: "DiffDrive", Access: api.Workload,
			Doc: "List the changes that lead to a drive, or to NAME@SNAPSHOT.", Reply: DriveDiff{}, Do: s.diff,
			Query: append(slices.Clip(selection), fold, lines, api.Param{Name: "cursor", Doc: "nextCursor of the previous page"}),
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/diff.patch", ID: "GetDrivePatch", Access: api.Workload,
			Doc:   "Get all changes of a diff as one patch for git apply. Files of more than 4 MiB are only named.",
			Query: selection, Reply: api.Text(""), Do: s.wholePatch,
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/patch", ID: "DiffDriveFile", Access: api.Workload,
			Doc: "Compare the lines of a changed text file of up to 256 KiB.", Reply: FilePatch{}, Do: s.patch,
			Query: []api.Param{
				from, side, byParam, sinceParam, untilParam, {Name: "path", Doc: "The file", Required: true}, {Name: "oldPath", Doc: "Its path on the old side, if it was renamed"},
				{Name: "below", Doc: "With by: the path that the diff was limited to"},
			},
		},
	}
}

// movedOut reports whether others have moved one of an author's changes out of the caller's subtree.
func movedOut(d drivediff.Diff, c meta.PathChange) bool {
	subtree := access{path: cmp.Or(string(d.Call.Root), "/")}
	return !subtree.covers(string(c.Path)) || c.OldPath != nil && !subtree.covers(string(c.OldPath))
}

func cleanPath(name string) (string, error) {
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") {
		return "", errs.E("", errs.Invalid, "path must have at most 4096 bytes and no NUL", nil)
	}
	return path.Clean("/" + name), nil
}

// openAuthor is openComparison for the changes of one author.
func (s *Service) openAuthor(ctx context.Context, req *api.Request, name string) (d drivediff.Diff, _ error) {
	if q := req.Query; q.Get("by") == "" || q.Get("from") != "" || q.Get("side") == "parent" {
		return d, errs.E("", errs.Invalid, "since and until need by, and by cannot be combined with from or side", nil)
	}
	r, sel, err := s.openSelection(ctx, req, toRead, selectionIn(req, name))
	if err != nil {
		return d, err
	}
	return drivediff.Diff{Meta: s.Meta, To: s.info(r).Name, Call: sel.DiffCall()}, nil
}

func byAuthor(req *api.Request) bool {
	return req.Query.Get("by") != "" || req.Query.Get("since") != "" || req.Query.Get("until") != ""
}

// openComparison checks that the caller may read a path on both sides of a diff.
func (s *Service) openComparison(ctx context.Context, req *api.Request, name string) (c drivediff.Diff, err error) {
	if byAuthor(req) {
		return s.openAuthor(ctx, req, name)
	} else if name, err = cleanPath(name); err != nil {
		return c, err
	}
	c.Meta, c.Call.Path = s.Meta, meta.RawPath(name)
	need := toRead(name)
	var r *resource
	if r, c.To, err = s.openVersion(ctx, req, req.Path["driveName"], need); err != nil {
		return c, err
	}
	from, ofParent := req.Query.Get("from"), req.Query.Get("side") == "parent"
	if from != "" && ofParent {
		return c, errs.E("", errs.Invalid, "side=parent starts from the base of the fork's next merge", nil).WithHint("leave out from")
	}
	if from != "" {
		_, c.From, err = s.openVersion(ctx, req, from, need)
	} else if r, err = s.openParent(ctx, req, r, need); errs.Is(err, errs.Invalid) || errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.Other, "", err).WithHint("name the old side with from=NAME@SNAPSHOT")
	} else if err == nil && ofParent {
		c.Parent = s.info(r).Name
	}
	return c, err
}

// openFiltered is openComparison for the request's path, exclude and gitignore.
func (s *Service) openFiltered(ctx context.Context, req *api.Request) (drivediff.Diff, error) {
	c, err := s.openComparison(ctx, req, req.Query.Get("path"))
	call := &c.Call
	call.Cursor, call.Exclude, call.Gitignore = req.Query.Get("cursor"), meta.PatternsOf(req.Query["exclude"]), req.Query.Get("gitignore") == "true"
	if err == nil && call.Gitignore { // which reads files above the path
		_, err = s.openComparison(ctx, req, "/")
	}
	return c, err
}

func (s *Service) diff(ctx context.Context, req *api.Request) (any, error) {
	c, err := s.openFiltered(ctx, req)
	if err != nil {
		return nil, err
	}
	if req.Query.Get("fold") == "true" {
		c.Call.FoldRoot = cmp.Or(c.Call.Root, "/")
		if _, err := s.openComparison(ctx, req, string(c.Call.FoldRoot)); err != nil { // the caller may not read the .gitignore files above the path
			c.Call.FoldRoot = c.Call.Path
		}
	}
	page, err := c.Page(ctx)
	page.Changes = slices.DeleteFunc(page.Changes, func(change meta.PathChange) bool { return movedOut(c, change) })
	out := DriveDiff{Changes: make([]DriveChange, len(page.Changes)), NextCursor: page.Cursor}
	if err == nil && c.Call.Cursor == "" {
		all := page.Changes
		if page.Cursor != "" {
			all = nil
		}
		out.GitPrograms, err = s.gitPrograms(ctx, req, c, all)
	}
	for i, change := range page.Changes {
		name := string(change.Path)
		out.Changes[i] = DriveChange{
			Kind: string(change.Kind), Path: name, Written: change.Written, Folded: change.Folded, Ignored: change.Ignored,
			Old: renderFile(cmp.Or(string(change.OldPath), name), change.Old), New: renderFile(name, change.New),
		}
	}
	if err == nil && c.Call.Cursor == "" && req.Query.Get("lines") == "true" {
		addLines(ctx, c, page.Changes, out.Changes)
	}
	return out, err
}

// gitPrograms searches only the directories that the caller may read.
func (s *Service) gitPrograms(ctx context.Context, req *api.Request, d drivediff.Diff, all []meta.PathChange) ([]string, error) {
	return d.GitPrograms(ctx, all, func(dir string) error {
		_, err := s.openComparison(ctx, req, dir)
		return err
	})
}

func renderFile(name string, f meta.FileInfo) *ChangedFile {
	if f.Mode == 0 {
		return nil
	}
	return &ChangedFile{
		Path: name, EscapedPath: url.QueryEscape(name), Type: pathfs.TypeName(f.Mode),
		Size: f.Size, Mode: fmt.Sprintf("%04o", f.Mode&meta.ModePerm), UID: f.UID, GID: f.GID,
	}
}

func (s *Service) patch(ctx context.Context, req *api.Request) (any, error) {
	name := req.Query.Get("path")
	if name == "" {
		return nil, errs.E("", errs.Invalid, "path is missing", nil).WithHint("GET /v0/drives/NAME/diff.patch has all files")
	}
	find := s.findChange
	if byAuthor(req) {
		find = s.findAuthorsChange
	}
	d, change, err := find(ctx, req, name)
	var out FilePatch
	if err == nil {
		out.Patch, out.Omitted, err = d.Hunks(ctx, change)
	}
	return out, err
}

// findChange returns the change of a path. A diff that is limited to one path cannot see a rename,
// so the old side comes from a diff of the old path, which also checks that the caller may read it.
func (s *Service) findChange(ctx context.Context, req *api.Request, name string) (drivediff.Diff, meta.PathChange, error) {
	d, old, err := s.changeAt(ctx, req, cmp.Or(req.Query.Get("oldPath"), name))
	if err != nil {
		return d, old, err
	}
	d, change, err := s.changeAt(ctx, req, name)
	change.OldPath, change.Old = old.Path, old.Old
	return d, change, err
}

func (s *Service) changeAt(ctx context.Context, req *api.Request, name string) (d drivediff.Diff, c meta.PathChange, err error) {
	if d, err = s.openComparison(ctx, req, name); err != nil {
		return d, c, err
	}
	page, err := d.Page(ctx)
	if err != nil {
		return d, c, err
	} else if len(page.Changes) == 0 || string(page.Changes[0].Path) != string(d.Call.Path) {
		return d, c, notChanged(string(d.Call.Path))
	}
	return d, page.Changes[0], nil
}

// findAuthorsChange is findChange for an author's diff. It cannot limit that diff to the
// path, under which the history has nothing if a directory above it was renamed.
func (s *Service) findAuthorsChange(ctx context.Context, req *api.Request, name string) (d drivediff.Diff, c meta.PathChange, err error) {
	if d, err = s.openAuthor(ctx, req, req.Query.Get("below")); err != nil {
		return d, c, err
	}
	name = path.Clean("/" + name)
	for c, err := range d.Changes(ctx) {
		if err != nil || string(c.Path) == name && !movedOut(d, c) {
			return d, c, err
		}
	}
	return d, c, notChanged(name)
}

func notChanged(name string) error {
	return errs.E("", errs.NotExist, fmt.Sprintf("%.300q is not among the changed paths", name), nil)
}
