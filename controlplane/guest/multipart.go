package guest

import (
	"cmp"
	"crypto/md5"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// uploadIdle is how long an upload without a new part is kept.
const uploadIdle = 24 * time.Hour

// uploads are the files that arrive in parts. Parts wait in a hidden directory
// beside their target: on the same filesystem, so that large files never pass
// through the sandbox's memory or its scratch space. On a drive, its name keeps
// the directory out of diffs and merges, and a rollback from changing a part.
type uploads struct {
	mu  sync.Mutex // guards all, and the fields of every upload
	all map[string]*upload
}

// upload is one file that arrives.
type upload struct {
	ID          string                `json:"uploadId"`
	Path        string                `json:"path"`
	Permissions fs.FileMode           `json:"permissions"`
	InitiatedAt time.Time             `json:"initiatedAt"`
	Parts       map[int]*uploadedPart `json:"parts"`
	dir         string                // holds the parts, each named by its number
	touched     time.Time
}

// uploadedPart is a part that is on disk.
type uploadedPart struct {
	PartNumber int       `json:"partNumber"`
	ETag       string    `json:"etag"` // MD5
	Size       int64     `json:"size"`
	UploadedAt time.Time `json:"uploadedAt"`
}

type uploadRequest struct {
	Permissions string `json:"permissions"`
}

type startedUpload struct {
	ID   string `json:"uploadId"`
	Path string `json:"path"`
}

// initiateUpload makes room for the parts of a file.
func (h *Handler) initiateUpload(c *call) error {
	path, err := h.path(c)
	if err != nil {
		return err
	}
	var req uploadRequest
	if err := c.body(&req); err != nil {
		return err
	}
	mode, err := parseMode(req.Permissions)
	if err != nil {
		return err
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real // the link stays, what it leads to is replaced
	}
	if st, err := os.Stat(path); err == nil && !st.Mode().IsRegular() {
		return errs.E("upload", errs.IsDir, path+" is not a regular file", nil)
	}
	id := strings.ToLower(rand.Text())
	u := &upload{
		ID: id, Path: path, Permissions: mode, InitiatedAt: time.Now(), touched: time.Now(),
		Parts: map[int]*uploadedPart{}, dir: filepath.Join(filepath.Dir(path), meta.TempPrefix+id),
	}
	if err := h.makeDirs(filepath.Dir(path)); err != nil {
		return refused("upload", err)
	}
	if err := os.Mkdir(u.dir, 0o700); err != nil {
		return refused("upload", err)
	}
	h.uploads.add(u)
	return c.reply(startedUpload{id, path})
}

// add remembers u and drops the uploads that nobody went on with.
func (s *uploads) add(u *upload) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[string]*upload{}
	}
	for id, old := range s.all {
		if time.Since(old.touched) > uploadIdle {
			delete(s.all, id)
			_ = os.RemoveAll(old.dir) // what stays is hidden and harmless
		}
	}
	s.all[u.ID] = u
}

// get finds an upload; take also forgets it, so that only one caller ends it.
func (s *uploads) get(id string, take bool) (*upload, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u, ok := s.all[id]
	if !ok {
		return nil, errs.E("upload", errs.NotExist, fmt.Sprintf("upload '%s' does not exist, or was completed or aborted", id), nil)
	}
	u.touched = time.Now()
	if take {
		delete(s.all, id)
	}
	return u, nil
}

// uploadPart stores one part. The same number again replaces it.
func (h *Handler) uploadPart(c *call) error {
	number, err := strconv.Atoi(c.r.URL.Query().Get("partNumber"))
	if err != nil || number < 1 {
		return errs.E("upload", errs.Invalid, "partNumber must be 1 or more", nil)
	}
	u, err := h.uploads.get(c.id, false)
	if err != nil {
		return err
	}
	form, err := c.r.MultipartReader()
	if err != nil {
		return errs.E("upload", errs.Invalid, "the part must be sent as multipart/form-data", err)
	}
	for {
		field, err := form.NextPart()
		if errors.Is(err, io.EOF) {
			return errs.E("upload", errs.Invalid, "the form has no field 'file'", nil)
		}
		if err != nil {
			return errs.E("upload", errs.Invalid, "invalid multipart form", err)
		}
		if field.FormName() != "file" {
			continue
		}
		part, err := u.store(number, field)
		if err != nil {
			return err
		}
		h.uploads.mu.Lock()
		u.Parts[number] = part
		h.uploads.mu.Unlock()
		return c.reply(part)
	}
}

// store writes a part under a name of its own first: a client that gave up and
// tries again must not mix its two attempts.
func (u *upload) store(number int, content io.Reader) (*uploadedPart, error) {
	f, err := os.CreateTemp(u.dir, "new-")
	if err != nil {
		return nil, refused("upload", err)
	}
	sum := md5.New()
	size, err := io.Copy(io.MultiWriter(f, sum), content)
	closeErr := f.Close()
	if err == nil {
		err = closeErr
	}
	if err == nil {
		err = os.Rename(f.Name(), u.part(number))
	}
	if err != nil {
		_ = os.Remove(f.Name()) // the directory goes with the upload
		return nil, refused("upload", err)
	}
	return &uploadedPart{PartNumber: number, ETag: hex.EncodeToString(sum.Sum(nil)), Size: size, UploadedAt: time.Now()}, nil
}

func (u *upload) part(number int) string { return filepath.Join(u.dir, strconv.Itoa(number)) }

type completionRequest struct {
	Parts []struct {
		PartNumber int    `json:"partNumber"`
		ETag       string `json:"etag"`
	} `json:"parts"`
}

// completeUpload puts the named parts together, in their order, as the file.
func (h *Handler) completeUpload(c *call) error {
	var req completionRequest
	if err := c.body(&req); err != nil {
		return err
	}
	if len(req.Parts) == 0 {
		return errs.E("upload", errs.Invalid, "at least one part is needed", nil)
	}
	u, err := h.uploads.get(c.id, false)
	if err != nil {
		return err
	}
	var numbers []int
	h.uploads.mu.Lock()
	for _, p := range req.Parts {
		have := u.Parts[p.PartNumber]
		if have == nil || p.ETag != "" && strings.Trim(p.ETag, `"`) != have.ETag {
			err = errs.E("upload", errs.Invalid, fmt.Sprintf("part %d was not uploaded, or its ETag does not match", p.PartNumber), nil)
		}
		numbers = append(numbers, p.PartNumber)
	}
	h.uploads.mu.Unlock()
	if err != nil {
		return err
	}
	slices.Sort(numbers)
	if numbers = slices.Compact(numbers); len(numbers) != len(req.Parts) {
		return errs.E("upload", errs.Invalid, "duplicate part number", nil)
	}
	if u, err = h.uploads.get(c.id, true); err != nil {
		return err
	}
	defer os.RemoveAll(u.dir)
	if err := u.assemble(numbers, h.own); err != nil {
		return err
	}
	return c.reply(done{"Multipart upload completed successfully", u.Path})
}

// assemble appends all parts to the first, which then takes the target's place. own
// gives a new file to its owner.
func (u *upload) assemble(numbers []int, own func(*os.File) error) error {
	first := u.part(numbers[0])
	out, err := os.OpenFile(first, os.O_WRONLY, 0)
	if err != nil {
		return refused("upload", err)
	}
	defer out.Close()
	if _, err := out.Seek(0, io.SeekEnd); err != nil { // not O_APPEND: the kernel copies between files only without it
		return refused("upload", err)
	}
	for _, n := range numbers[1:] {
		if err := appendFile(out, u.part(n)); err != nil {
			return err
		}
	}
	if old, err := os.Stat(u.Path); err == nil && old.Mode().IsRegular() {
		return refused("upload", replaceContent(u.Path, old, out, modeOfReplaced(u.Permissions)))
	}
	if err := own(out); err != nil {
		return refused("upload", err)
	}
	if err := out.Chmod(cmp.Or(u.Permissions, defaultMode)); err != nil {
		return refused("upload", err)
	}
	return refused("upload", os.Rename(first, u.Path))
}

// appendFile moves the content of the file at path to the end of out.
func appendFile(out *os.File, path string) error {
	in, err := os.Open(path)
	if err != nil {
		return refused("upload", err)
	}
	defer in.Close()
	if _, err := io.Copy(out, in); err != nil {
		return refused("upload", err)
	}
	return refused("upload", os.Remove(path)) // frees its space before the next
}

func (h *Handler) abortUpload(c *call) error {
	u, err := h.uploads.get(c.id, true)
	if err != nil {
		return err
	}
	if err := os.RemoveAll(u.dir); err != nil {
		return refused("upload", err)
	}
	return c.reply(done{"Multipart upload aborted successfully", u.Path})
}

type partList struct {
	ID    string          `json:"uploadId"`
	Parts []*uploadedPart `json:"parts"`
}

func (h *Handler) listParts(c *call) error {
	u, err := h.uploads.get(c.id, false)
	if err != nil {
		return err
	}
	h.uploads.mu.Lock()
	defer h.uploads.mu.Unlock()
	parts := []*uploadedPart{}
	for _, p := range u.Parts {
		parts = append(parts, p)
	}
	slices.SortFunc(parts, func(a, b *uploadedPart) int { return a.PartNumber - b.PartNumber })
	return c.reply(partList{u.ID, parts})
}

type uploadList struct {
	Uploads []*upload `json:"uploads"`
}

func (h *Handler) listUploads(c *call) error {
	h.uploads.mu.Lock()
	defer h.uploads.mu.Unlock()
	all := []*upload{}
	for _, u := range h.uploads.all {
		all = append(all, u)
	}
	slices.SortFunc(all, func(a, b *upload) int { return a.InitiatedAt.Compare(b.InitiatedAt) })
	return c.reply(uploadList{all})
}
