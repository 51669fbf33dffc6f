package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"mime"
	"mime/multipart"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"agentdrive/internal/errs"
)

// fileInfo describes a file as the protocol does.
type fileInfo struct {
	Path         string    `json:"path"`
	Name         string    `json:"name"`
	Permissions  string    `json:"permissions"` // octal
	Size         int64     `json:"size"`
	LastModified time.Time `json:"lastModified"`
	Owner        string    `json:"owner"`
	Group        string    `json:"group"`
	Content      *string   `json:"content,omitempty"`
}

// directory is a listing.
type directory struct {
	Path           string         `json:"path"`
	Name           string         `json:"name"`
	Files          []fileInfo     `json:"files"`
	Subdirectories []subdirectory `json:"subdirectories"`
	Recursive      bool           `json:"recursive,omitempty"`
}

type subdirectory struct {
	Path string `json:"path"`
	Name string `json:"name"`
}

// names remembers the names of users and groups during one call.
type names struct{ users, groups map[uint32]string }

func newNames() names { return names{map[uint32]string{}, map[uint32]string{}} }

// describe fills in what st tells about the file at path.
func (n names) describe(path string, st fs.FileInfo) fileInfo {
	f := fileInfo{
		Path: path, Name: filepath.Base(path), Permissions: fmt.Sprintf("%o", st.Mode().Perm()),
		Size: st.Size(), LastModified: st.ModTime(),
	}
	if sys, ok := st.Sys().(*syscall.Stat_t); ok {
		f.Owner = name(n.users, sys.Uid, func(id string) (string, error) {
			u, err := user.LookupId(id)
			if err != nil {
				return "", err
			}
			return u.Username, nil
		})
		f.Group = name(n.groups, sys.Gid, func(id string) (string, error) {
			g, err := user.LookupGroupId(id)
			if err != nil {
				return "", err
			}
			return g.Name, nil
		})
	}
	return f
}

// name returns the name of a user or group ID, or its number if it has no name. known caches the results.
func name(known map[uint32]string, id uint32, lookup func(string) (string, error)) string {
	if s, ok := known[id]; ok {
		return s
	}
	number := strconv.FormatUint(uint64(id), 10)
	s, err := lookup(number)
	if err != nil {
		s = number
	}
	known[id] = s
	return s
}

// read answers with a listing, a file as JSON or a file's bytes.
func (h *Handler) read(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	st, err := os.Stat(path)
	if err != nil {
		return refused("read", err)
	}
	if st.IsDir() {
		dir, err := list(path)
		if err != nil {
			return err
		}
		return c.reply(dir)
	}
	if !st.Mode().IsRegular() {
		return errs.E("read", errs.Access, path+" is not a regular file", nil)
	}
	f, err := os.Open(path)
	if err != nil {
		return refused("read", err)
	}
	defer f.Close()
	if wantsBytes(c.r) {
		c.w.Header().Set("Content-Type", "application/octet-stream")
		c.w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": st.Name()}))
		if st.Size() == 0 { // files of /proc have a size only when they are read
			_, err = io.Copy(c.w, f)
			abortOn(err)
			return nil
		}
		http.ServeContent(c.w, c.r, st.Name(), st.ModTime(), f)
		return nil
	}
	if c.r.Method == http.MethodHead {
		return c.reply(nil)
	}
	abortOn(sendFile(c.w, newNames().describe(path, st), f))
	return nil
}

// abortOn ends the connection when an answer that has begun cannot be finished,
// so that nobody takes the piece for the whole.
func abortOn(err error) {
	if err != nil {
		panic(http.ErrAbortHandler)
	}
}

// wantsBytes tells whether the client asks for the file itself instead of an
// object that holds it.
func wantsBytes(r *http.Request) bool {
	accept := r.Header.Get("Accept")
	return r.URL.Query().Get("download") == "true" || strings.Contains(accept, "octet-stream") ||
		accept != "" && !strings.Contains(accept, "json") && !strings.Contains(accept, "*/*")
}

// sendFile writes info with the content of f, of any size, as one JSON object.
func sendFile(w http.ResponseWriter, info fileInfo, f io.Reader) error {
	head, err := json.Marshal(info)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	if _, err := fmt.Fprintf(w, `%s,"content":"`, head[:len(head)-1]); err != nil {
		return err
	}
	text := &jsonText{w: w}
	if _, err := io.Copy(text, f); err != nil {
		return err
	}
	if err := text.flush(); err != nil {
		return err
	}
	_, err = io.WriteString(w, "\"}\n")
	return err
}

// list reads a directory. Links count as what they lead to.
func list(path string) (*directory, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, refused("list", err)
	}
	dir := &directory{Path: path, Name: filepath.Base(path), Files: []fileInfo{}, Subdirectories: []subdirectory{}}
	known := newNames()
	for _, e := range entries {
		p := filepath.Join(path, e.Name())
		st, err := os.Stat(p)
		if err != nil {
			st, err = os.Lstat(p) // a link that leads nowhere
		}
		if err != nil {
			continue // removed in the meantime
		}
		if st.IsDir() {
			dir.Subdirectories = append(dir.Subdirectories, subdirectory{p, e.Name()})
		} else {
			dir.Files = append(dir.Files, known.describe(p, st))
		}
	}
	return dir, nil
}

type writeRequest struct {
	Content     string `json:"content"`
	IsDirectory bool   `json:"isDirectory"`
	Permissions string `json:"permissions"`
}

// write makes a directory or writes a file, from JSON or from a form.
func (h *Handler) write(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	if kind, _, _ := mime.ParseMediaType(c.r.Header.Get("Content-Type")); kind == "multipart/form-data" {
		return h.writeForm(c, path)
	}
	var req writeRequest
	if err := c.body(&req); err != nil {
		return err
	}
	result, err := h.writeEntry(path, req.Content, req.Permissions, req.IsDirectory)
	if err != nil {
		return err
	}
	return c.reply(result)
}

func (h *Handler) writeEntry(path, content, permissions string, isDirectory bool) (done, error) {
	mode, err := parseMode(permissions)
	if err != nil {
		return done{}, err
	}
	if !isDirectory {
		return done{"File written successfully", path}, h.writeFile(path, strings.NewReader(content), mode)
	}
	if err := h.makeDirs(path); err != nil {
		return done{}, refused("mkdir", err)
	}
	return done{"Directory created successfully", path}, setMode(path, mode)
}

// writeForm writes the field "file". Other fields may come before or after it.
func (h *Handler) writeForm(c *call, path string) error {
	form, err := c.r.MultipartReader()
	if err != nil {
		return errs.E("write", errs.Invalid, "invalid multipart form", err)
	}
	var mode fs.FileMode
	written := false
	_, missing := os.Stat(path)
	for {
		part, err := form.NextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return errs.E("write", errs.Invalid, "invalid multipart form", err)
		}
		switch part.FormName() {
		case "file":
			if err := h.writeFile(path, part, 0); err != nil {
				return err
			}
			written = true
		case "permissions":
			if mode, err = formMode(part); err != nil {
				return err
			}
		}
	}
	if !written {
		return errs.E("write", errs.Invalid, "the form has no field 'file'", nil)
	}
	if missing == nil {
		mode = modeOfReplaced(mode)
	}
	if err := setMode(path, mode); err != nil {
		return err
	}
	return c.reply(done{"Binary file written successfully", path})
}

func formMode(part *multipart.Part) (fs.FileMode, error) {
	text, err := io.ReadAll(io.LimitReader(part, 16))
	if err != nil {
		return 0, errs.E("write", errs.Invalid, "invalid multipart form", err)
	}
	return parseMode(strings.TrimSpace(string(text)))
}

// parseMode reads octal permissions; "" is 0: leave them as they are.
func parseMode(s string) (fs.FileMode, error) {
	if s == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(s, 8, 12)
	if err != nil {
		return 0, errs.E("write", errs.Invalid, fmt.Sprintf("permissions '%s' are not an octal number like 0644", s), nil)
	}
	return fs.FileMode(n), nil
}

func setMode(path string, mode fs.FileMode) error {
	if mode == 0 {
		return nil
	}
	return refused("chmod", os.Chmod(path, mode))
}

// remove deletes a file or a directory, a full one only with ?recursive=true.
func (h *Handler) remove(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	result, err := removeEntry(path, c.r.URL.Query().Get("recursive") == "true")
	if err != nil {
		return err
	}
	return c.reply(result)
}

func removeEntry(path string, recursive bool) (done, error) {
	if path == "/" {
		return done{}, errs.E("remove", errs.Invalid, "cannot remove the root directory", nil)
	}
	st, err := os.Lstat(path)
	if err != nil {
		return done{}, refused("remove", err)
	}
	if recursive {
		err = os.RemoveAll(path)
	} else {
		err = os.Remove(path)
	}
	if err != nil {
		return done{}, refused("remove", err)
	}
	if st.IsDir() {
		return done{"Directory deleted successfully", path}, nil
	}
	return done{"File deleted successfully", path}, nil
}
