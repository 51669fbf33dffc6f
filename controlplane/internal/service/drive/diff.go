package drive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// maxPatchFile is the size of the largest file whose lines are compared.
const maxPatchFile = 256 << 10

// DriveDiff is a page of differences.
type DriveDiff struct {
	Changes    []DriveChange `json:"changes"`
	NextCursor string        `json:"nextCursor,omitempty" doc:"Valid for a minute"`
}

// DriveChange is one difference.
type DriveChange struct {
	Kind    string       `json:"kind" enum:"added,removed,modified,renamed"`
	Path    string       `json:"path" doc:"Bytes that are not UTF-8 are replaced"`
	Written bool         `json:"written,omitempty" doc:"A file on both sides was written, even if with the same bytes"`
	Old     *ChangedFile `json:"old,omitempty"`
	New     *ChangedFile `json:"new,omitempty"`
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
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/diff", ID: "DiffDrive", Access: api.Workload,
			Doc: "List the changes that lead to a drive, or to NAME@SNAPSHOT.", Reply: DriveDiff{}, Do: s.diff,
			Query: []api.Param{
				from, side, byParam, sinceParam, {Name: "path", Doc: "Only this file or directory tree"},
				{Name: "exclude", Doc: "Leave out what this line of a .gitignore would match; repeatable"},
				{Name: "gitignore", Doc: "Leave out what the new side's .gitignore files match", Enum: []string{"true", "false"}},
				{Name: "cursor", Doc: "nextCursor of the previous page"},
			},
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/patch", ID: "DiffDriveFile", Access: api.Workload,
			Doc: "Compare the lines of a changed text file of up to 256 KiB.", Reply: FilePatch{}, Do: s.patch,
			Query: []api.Param{
				from, side, byParam, sinceParam, {Name: "path", Doc: "The file"}, {Name: "oldPath", Doc: "Its path on the old side, if it was renamed"},
				{Name: "below", Doc: "With by: the path that the diff was limited to"},
			},
		},
	}
}

// comparison has the cluster's names for the two sides of a diff. An empty from is a fork's merge base.
type comparison struct {
	from, to, path string
	parent         string // if that is the new side, instead of the fork
	author         meta.Selection
}

func (c comparison) call() meta.DiffCall {
	return meta.DiffCall{Path: meta.RawPath(c.path), Parent: c.parent != "", By: c.author.By, Since: c.author.Since, Root: c.author.Root}
}

// page leaves out of an author's changes those that others have moved out of the caller's subtree.
func (c comparison) page(ctx context.Context, mc *metaclient.Client, call meta.DiffCall) (meta.DiffReply, error) {
	page, err := mc.DiffWith(ctx, c.from, c.to, call)
	subtree := access{path: cmp.Or(string(c.author.Root), "/")}
	page.Changes = slices.DeleteFunc(page.Changes, func(x meta.PathChange) bool {
		return !subtree.covers(string(x.Path)) || x.OldPath != nil && !subtree.covers(string(x.OldPath))
	})
	return page, err
}

func cleanPath(name string) (string, error) {
	if len(name) > meta.MaxPath || strings.Contains(name, "\x00") {
		return "", errs.E("", errs.Invalid, "path must have at most 4096 bytes and no NUL", nil)
	}
	return path.Clean("/" + name), nil
}

// openAuthor is openComparison for the changes of one author.
func (s *Service) openAuthor(ctx context.Context, req *api.Request, name string) (comparison, error) {
	if q := req.Query; q.Get("by") == "" || q.Get("from") != "" || q.Get("side") == "parent" {
		return comparison{}, errs.E("", errs.Invalid, "since needs by, and by cannot be combined with from or side", nil)
	}
	r, sel, err := s.openSelection(ctx, req, meta.ReadOnly, req.Query.Get("by"), req.Query.Get("since"), name)
	if err != nil {
		return comparison{}, err
	}
	return comparison{to: s.info(r).Name, path: string(sel.Path), author: sel}, nil
}

func byAuthor(req *api.Request) bool {
	return req.Query.Get("by") != "" || req.Query.Get("since") != ""
}

// openComparison checks that the caller may read a path on both sides of a diff.
func (s *Service) openComparison(ctx context.Context, req *api.Request, name string) (c comparison, err error) {
	if byAuthor(req) {
		return s.openAuthor(ctx, req, name)
	} else if c.path, err = cleanPath(name); err != nil {
		return c, err
	}
	need := access{path: c.path, mode: meta.ReadOnly, files: true}
	var r *resource
	if r, c.to, err = s.openVersion(ctx, req, req.Path["driveName"], need); err != nil {
		return c, err
	}
	from, ofParent := req.Query.Get("from"), req.Query.Get("side") == "parent"
	if from != "" && ofParent {
		return c, errs.E("", errs.Invalid, "side=parent starts from the base of the fork's next merge", nil).WithHint("leave out from")
	}
	if from != "" {
		_, c.from, err = s.openVersion(ctx, req, from, need)
	} else if r, err = s.openParent(ctx, req, r, need); errs.Is(err, errs.Invalid) || errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.Other, "", err).WithHint("name the old side with from=NAME@SNAPSHOT")
	} else if err == nil && ofParent {
		c.parent = s.info(r).Name
	}
	return c, err
}

func (s *Service) diff(ctx context.Context, req *api.Request) (any, error) {
	c, err := s.openComparison(ctx, req, req.Query.Get("path"))
	call := c.call()
	call.Cursor, call.Exclude, call.Gitignore = req.Query.Get("cursor"), meta.PatternsOf(req.Query["exclude"]), req.Query.Get("gitignore") == "true"
	if err == nil && call.Gitignore { // which reads files above the path
		_, err = s.openComparison(ctx, req, "/")
	}
	if err != nil {
		return nil, err
	}
	page, err := c.page(ctx, s.Meta, call)
	out := DriveDiff{Changes: make([]DriveChange, len(page.Changes)), NextCursor: page.Cursor}
	for i, change := range page.Changes {
		name := string(change.Path)
		out.Changes[i] = DriveChange{
			Kind: string(change.Kind), Path: name, Written: change.Written,
			Old: renderFile(cmp.Or(string(change.OldPath), name), change.Old), New: renderFile(name, change.New),
		}
	}
	return out, err
}

var fileTypes = map[uint32]string{meta.ModeDir: "directory", meta.ModeRegular: "file", meta.ModeSymlink: "symlink"}

func renderFile(name string, f meta.FileInfo) *ChangedFile {
	if f.Mode == 0 {
		return nil
	}
	return &ChangedFile{
		Path: name, EscapedPath: url.QueryEscape(name), Type: cmp.Or(fileTypes[f.Mode&meta.ModeType], "special"),
		Size: f.Size, Mode: fmt.Sprintf("%04o", f.Mode&meta.ModePerm), UID: f.UID, GID: f.GID,
	}
}

func (s *Service) patch(ctx context.Context, req *api.Request) (any, error) {
	name := req.Query.Get("path")
	if name == "" {
		return nil, errs.E("", errs.Invalid, "path is missing", nil)
	}
	var before, after []byte
	var err error
	if byAuthor(req) {
		before, after, err = s.authorContents(ctx, req, path.Clean("/"+name))
	} else if before, err = s.changedContent(ctx, req, cmp.Or(req.Query.Get("oldPath"), name), true); err == nil {
		after, err = s.changedContent(ctx, req, name, false)
	}
	isText := func(b []byte) bool { return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }
	switch {
	case errs.Is(err, errs.TooBig):
		return FilePatch{Omitted: "large"}, nil
	case err != nil || bytes.Equal(before, after):
		return FilePatch{}, err
	case !isText(before) || !isText(after):
		return FilePatch{Omitted: "binary"}, nil
	}
	return FilePatch{Patch: strings.TrimPrefix(udiff.Unified("a", "b", string(before), string(after)), "--- a\n+++ b\n")}, nil
}

// changedContent reads one side of a changed path. It is empty where that is no file or link.
func (s *Service) changedContent(ctx context.Context, req *api.Request, name string, old bool) ([]byte, error) {
	c, err := s.openComparison(ctx, req, name)
	if err != nil {
		return nil, err
	}
	page, err := s.Meta.DiffWith(ctx, c.from, c.to, c.call())
	if err != nil {
		return nil, err
	}
	if len(page.Changes) == 0 || string(page.Changes[0].Path) != c.path {
		return nil, notChanged(c.path)
	}
	version, size := cmp.Or(c.parent, c.to), page.Changes[0].New.Size
	if old {
		version, size = cmp.Or(c.from, c.to), page.Changes[0].Old.Size
	}
	switch {
	case size == 0:
		return nil, nil
	case size > maxPatchFile:
		return nil, errs.E("", errs.TooBig, c.path, nil)
	}
	return s.Meta.ReadFile(ctx, version, old && c.from == "", []byte(c.path))
}

func notChanged(name string) error {
	return errs.E("", errs.NotExist, fmt.Sprintf("%.300q is not among the changed paths", name), nil)
}

// authorContents reads both sides of a path in an author's diff. It cannot limit that diff to the
// path, under which the history has nothing if a directory above it was renamed.
func (s *Service) authorContents(ctx context.Context, req *api.Request, name string) (before, after []byte, _ error) {
	c, err := s.openAuthor(ctx, req, req.Query.Get("below"))
	if err != nil {
		return nil, nil, err
	}
	read := func(f *meta.PastFile, info meta.FileInfo) ([]byte, error) {
		if info.Size > maxPatchFile {
			return nil, errs.E("", errs.TooBig, name, nil)
		} else if f == nil || info.Size == 0 {
			return nil, nil
		}
		return s.Meta.Timeline(c.to).ReadFile(ctx, f)
	}
	for call, more := c.call(), true; more; more = call.Cursor != "" {
		page, err := c.page(ctx, s.Meta, call)
		if errs.Is(err, errs.TooBig) { // not the file
			err = errs.E("", errs.Invalid, "", err)
		}
		if err != nil {
			return nil, nil, err
		}
		for _, change := range page.Changes {
			if string(change.Path) == name {
				before, oldErr := read(change.OldFile, change.Old)
				after, err := read(change.NewFile, change.New)
				return before, after, cmp.Or(oldErr, err)
			}
		}
		call.Cursor = page.Cursor
	}
	return nil, nil, notChanged(name)
}
