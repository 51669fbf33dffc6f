package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/controlplane/guest/search"
	"agentdrive/internal/errs"
)

// Limits of a recursive tree, unless the client sets others: it is held in
// memory.
const (
	treeFiles = 10_000
	treeBytes = 32 << 20
)

// readTree lists a directory, with ?recursive=true all that is in it, and with
// ?content=true what the files hold.
func (h *Handler) readTree(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	if st, err := os.Stat(path); err != nil {
		return refused("tree", err)
	} else if !st.IsDir() {
		return errs.E("tree", errs.Invalid, path+" is not a directory", nil)
	}
	q := query{c.r.URL.Query()}
	if q.Get("recursive") != "true" {
		dir, err := list(path)
		if err != nil {
			return err
		}
		return c.reply(dir)
	}
	t := &tree{directory: directory{
		Path: path, Name: filepath.Base(path), Files: []fileInfo{}, Subdirectories: []subdirectory{}, Recursive: true,
	}, content: q.Get("content") == "true", names: newNames()}
	scope := search.Scope{Dir: path, Patterns: q.list("patterns", nil), ExcludeDirs: q.list("excludeDirs", nil)}
	if err := errors.Join(
		q.flag("excludeHidden", false, &scope.SkipHidden),
		q.number("maxFiles", treeFiles, &t.files),
		q.number("maxBytes", treeBytes, &t.bytes),
		scope.Check(),
	); err != nil {
		return err
	}
	if err := t.read(c.r.Context(), scope); err != nil {
		return err
	}
	return c.reply(t.directory)
}

// tree gathers a recursive listing.
type tree struct {
	directory
	content      bool
	names        names
	files, bytes int // that may still be added
}

func (t *tree) read(ctx context.Context, scope search.Scope) error {
	var failed error
	err := scope.Walk(ctx, func(rel string, d fs.DirEntry) error {
		path := filepath.Join(scope.Dir, rel)
		if d.IsDir() {
			t.Subdirectories = append(t.Subdirectories, subdirectory{path, d.Name()})
			return nil
		}
		if !scope.Wants(rel) {
			return nil
		}
		if failed = t.add(path); failed != nil {
			return filepath.SkipAll
		}
		return nil
	})
	if failed != nil {
		return failed
	}
	return err
}

func (t *tree) add(path string) error {
	st, err := os.Stat(path)
	if err != nil {
		if st, err = os.Lstat(path); err != nil {
			return nil // removed in the meantime
		}
	}
	f := t.names.describe(path, st)
	if t.content && st.Mode().IsRegular() {
		text, err := readUpTo(path, t.bytes)
		if err != nil {
			return err
		}
		t.bytes -= len(text)
		f.Content = &text
	}
	if t.files--; t.files < 0 || t.bytes < 0 {
		return errs.E("tree", errs.NoSpace, "the tree is larger than maxFiles or maxBytes", nil).
			WithHint("narrow it with patterns or excludeDirs, or raise the limits")
	}
	t.Files = append(t.Files, f)
	return nil
}

// readUpTo reads a file; of one larger than limit, one byte more than limit.
func readUpTo(path string, limit int) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", refused("tree", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, int64(max(limit, 0))+1))
	if err != nil {
		return "", refused("tree", err)
	}
	return string(b), nil
}

type treeRequest struct {
	Files map[string]string `json:"files"`
}

// writeTree writes many files below a directory and answers with its listing.
func (h *Handler) writeTree(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	var req treeRequest
	if err := c.body(&req); err != nil {
		return err
	}
	for name := range req.Files {
		if !filepath.IsLocal(strings.TrimLeft(name, "/")) {
			return errs.E("tree", errs.Invalid, fmt.Sprintf("'%s' is outside the tree", name), nil)
		}
	}
	if err := h.makeDirs(path); err != nil {
		return refused("tree", err)
	}
	for name, content := range req.Files {
		if err := h.writeFile(filepath.Join(path, name), strings.NewReader(content), 0); err != nil {
			return err
		}
	}
	dir, err := list(path)
	if err != nil {
		return err
	}
	return c.reply(dir)
}

type copyRequest struct {
	Source      string `json:"source" required:"true"`
	Destination string `json:"destination" required:"true"`
	NoOverwrite bool   `json:"noOverwrite" required:"true" doc:"Must be true"`
}

// copyFiles copies without overwriting anything. (With overwriting, clients run
// cp.)
func (h *Handler) copyFiles(c *call) error {
	var req copyRequest
	if err := c.body(&req); err != nil {
		return err
	}
	if !req.NoOverwrite || req.Source == "" || req.Destination == "" {
		return errs.E("copy", errs.Invalid, "copy requires source, destination and noOverwrite: true", nil).
			WithHint("to overwrite, run cp -r through /process")
	}
	from, to := h.local(req.Source), h.local(req.Destination)
	st, err := os.Stat(from)
	if err != nil {
		return refused("copy", err)
	}
	if dir, err := os.Stat(to); err == nil && dir.IsDir() {
		to = filepath.Join(to, filepath.Base(from)) // like cp
	}
	if _, err := os.Lstat(to); err == nil {
		return &failure{code: "FILE_ALREADY_EXISTS", err: errs.E("copy", errs.Exist, to+" exists", nil)}
	}
	if st.IsDir() {
		if strings.HasPrefix(to+"/", from+"/") {
			return errs.E("copy", errs.Invalid, "a directory cannot be copied into itself", nil)
		}
		err = refused("copy", os.CopyFS(to, os.DirFS(from)))
	} else {
		err = copyFile(from, to, st.Mode().Perm())
	}
	if errs.Is(err, errs.Exist) {
		return &failure{code: "FILE_ALREADY_EXISTS", err: err}
	}
	if err != nil {
		return err
	}
	if err := h.ownAll(to); err != nil {
		return refused("copy", err)
	}
	return c.reply(done{"Files copied successfully", to})
}

func copyFile(from, to string, mode fs.FileMode) error {
	in, err := os.Open(from)
	if err != nil {
		return refused("copy", err)
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return refused("copy", err)
	}
	_, err = io.Copy(out, in)
	closeErr := out.Close()
	if err == nil {
		err = closeErr
	}
	return refused("copy", err)
}
