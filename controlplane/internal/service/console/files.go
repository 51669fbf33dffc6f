package console

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	defaultEntries = 100
	maxEntries     = 1000
	maxContent     = 4 << 20
)

// Listing is a page of a directory.
type Listing struct {
	Entries    []Entry `json:"entries"`
	Total      int     `json:"total" doc:"Matching entries on all pages"`
	NextCursor string  `json:"nextCursor,omitempty"`
}

// Entry describes a file.
type Entry struct {
	Name        string    `json:"name" doc:"Bytes that are not UTF-8 are replaced"`
	EscapedName string    `json:"escapedName" doc:"The exact name, percent-encoded for use in path"`
	Type        string    `json:"type" enum:"directory,file,symlink,special"`
	Size        uint64    `json:"size" doc:"Bytes, or the entries of a directory"`
	Mode        string    `json:"mode" doc:"Permission bits, in octal"`
	UID         uint32    `json:"uid"`
	GID         uint32    `json:"gid"`
	Modified    time.Time `json:"modified"`
	Target      string    `json:"target,omitempty" doc:"Of a symbolic link"`
}

// Content is a part of a file.
type Content struct {
	Data    []byte `json:"data"`
	Size    uint64 `json:"size" doc:"Of the whole file"`
	Version string `json:"version" doc:"Differs between parts if the file was changed or replaced"`
}

func number(q url.Values, name string, fallback, least, most uint64) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(q.Get(name), strconv.FormatUint(fallback, 10)), 10, 64)
	if err != nil || n < least || n > most {
		return 0, errs.E("", errs.Invalid, fmt.Sprintf("%s must be an integer from %d to %d", name, least, most), nil)
	}
	return n, nil
}

// pageSelector picks one sorted page from a directory, which the servers list in
// hash order. Its memory does not grow with the directory.
type pageSelector struct {
	filter string // in lower case
	after  string
	limit  int

	keys         []string // "d" or "f", and the name
	total, later int
}

func (p *pageSelector) add(name string, isDir bool) {
	if p.filter != "" && !strings.Contains(strings.ToLower(name), p.filter) {
		return
	}
	p.total++
	key := "f" + name
	if isDir {
		key = "d" + name
	}
	if key <= p.after {
		return
	}
	p.later++
	if p.keys = append(p.keys, key); len(p.keys) > 4*p.limit {
		p.trim()
	}
}

func (p *pageSelector) trim() {
	slices.Sort(p.keys)
	p.keys = p.keys[:min(len(p.keys), p.limit)]
}

func (p *pageSelector) page() (names []string, next string) {
	p.trim()
	for _, key := range p.keys {
		names = append(names, key[1:])
	}
	if p.later > p.limit {
		next = base64.RawURLEncoding.EncodeToString([]byte(p.keys[p.limit-1]))
	}
	return names, next
}

func (s *Service) listFiles(ctx context.Context, req *api.Request) (any, error) {
	limit, err := number(req.Query, "limit", defaultEntries, 1, maxEntries)
	if err != nil {
		return nil, err
	}
	after, err := base64.RawURLEncoding.DecodeString(req.Query.Get("cursor"))
	if err != nil {
		return nil, errs.E("", errs.Invalid, "cursor must be the nextCursor of an earlier page", nil)
	}
	r, name, err := s.openDrive(ctx, req, meta.ReadOnly)
	if err != nil {
		return nil, err
	}
	defer r.close()
	step := r.access.stepFrom(name)
	if step != "" { // show the way to the caller's subtree, and nothing else
		r.access.Path = name
	}
	dir, err := r.resolve(ctx, name)
	if err != nil {
		return nil, err
	}
	if !dir.IsDir() {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.300q is not a directory", req.Query.Get("path")), nil)
	}
	selector := pageSelector{filter: strings.ToLower(req.Query.Get("q")), after: string(after), limit: int(limit)}
	for e, err := range r.Names(ctx, dir.Ino) {
		if err != nil {
			return nil, err
		}
		if step == "" || e.Name == step && e.Attr.IsDir() {
			selector.add(e.Name, e.Attr.IsDir())
		}
	}
	names, next := selector.page()
	entries, err := r.describeAll(ctx, dir.Ino, names)
	return Listing{Entries: entries, Total: selector.total, NextCursor: next}, err
}

// describeAll omits the names that were removed since they were listed.
func (r driveSession) describeAll(ctx context.Context, dir meta.Ino, names []string) ([]Entry, error) {
	entries := make([]Entry, len(names))
	var lookups errgroup.Group
	lookups.SetLimit(16)
	for i, name := range names {
		lookups.Go(func() (err error) {
			if entries[i], err = r.describe(ctx, dir, name); errs.Is(err, errs.NotExist) {
				return nil
			}
			return err
		})
	}
	err := lookups.Wait()
	return slices.DeleteFunc(entries, func(e Entry) bool { return e.Name == "" }), err
}

func (r driveSession) describe(ctx context.Context, dir meta.Ino, name string) (Entry, error) {
	a, err := r.Lookup(ctx, dir, name)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{
		Name: name, EscapedName: strings.ReplaceAll(url.QueryEscape(name), "+", "%20"), Type: "special", Size: a.Size,
		Mode: fmt.Sprintf("%04o", a.Mode&meta.ModePerm), UID: a.UID, GID: a.GID, Modified: time.Unix(0, a.Mtime).UTC(),
	}
	switch a.Mode & meta.ModeType {
	case meta.ModeDir:
		e.Type = "directory"
	case meta.ModeRegular:
		e.Type = "file"
	case meta.ModeSymlink:
		target, err := r.Readlink(ctx, a.Ino)
		if err != nil {
			return Entry{}, err
		}
		e.Type, e.Target = "symlink", target
	}
	return e, nil
}

func (s *Service) readFile(ctx context.Context, req *api.Request) (any, error) {
	offset, offsetErr := number(req.Query, "offset", 0, 0, math.MaxInt64)
	length, err := number(req.Query, "length", maxContent, 0, maxContent)
	if err := cmp.Or(offsetErr, err); err != nil {
		return nil, err
	}
	r, name, err := s.openDrive(ctx, req, meta.ReadOnly)
	if err != nil {
		return nil, err
	}
	defer r.close()
	before, err := r.resolve(ctx, name)
	if err != nil {
		return nil, err
	}
	if !before.IsRegular() {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("%.300q is not a regular file", req.Query.Get("path")), nil)
	}
	data := make([]byte, min(length, before.Size-min(offset, before.Size)))
	n, err := r.Open(before.Ino).Read(ctx, data, offset)
	if err != nil {
		return nil, err
	}
	after, err := r.Stat(ctx, before.Ino)
	if err != nil {
		return nil, err
	}
	// A change during the read gives a version that no other part has.
	version := fmt.Sprintf("%x-%x-%x", before.Ino, before.DataVersion, after.DataVersion)
	return Content{Data: data[:n], Size: before.Size, Version: version}, nil
}
