package drivefiles

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"iter"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient/pathfs"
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

// sortKey puts directories first. A cursor is the key of the last entry of a page.
func sortKey(e meta.DirEntry) string { return meta.DirsFirst.Key(e.Name, e.Attr.Mode) }

// selectPage returns one page of the wanted entries, and a Listing that lacks only their descriptions.
// It reads the whole directory, because the Listing counts the wanted entries.
func selectPage(all iter.Seq2[meta.DirEntry, error], wanted func(meta.DirEntry) bool, after string, limit int) (page []meta.DirEntry, l Listing, err error) {
	page, err = pathfs.SortedPage(func(yield func(meta.DirEntry, error) bool) {
		for e, err := range all {
			if err == nil && !wanted(e) {
				continue
			}
			l.Total++
			if !yield(e, err) {
				return
			}
		}
	}, sortKey, after, limit+1)
	page, l.NextCursor = cutPage(page, limit)
	return page, l, err
}

// wholePage is selectPage for all entries, at the cost of the page.
func (r driveSession) wholePage(ctx context.Context, dir meta.Attr, after string, limit int) (page []meta.DirEntry, l Listing, _ error) {
	for e, err := range r.Sorted(ctx, dir.Ino, meta.DirsFirst, after, limit+1) {
		if err != nil {
			return nil, l, err
		}
		if page = append(page, e); len(page) > limit {
			break
		}
	}
	l.Total = int(dir.Size)
	page, l.NextCursor = cutPage(page, limit)
	return page, l, nil
}

// cutPage returns the first entries, and a cursor if there are more.
func cutPage(entries []meta.DirEntry, limit int) (page []meta.DirEntry, cursor string) {
	if len(entries) <= limit {
		return entries, ""
	}
	return entries[:limit], base64.RawURLEncoding.EncodeToString([]byte(sortKey(entries[limit-1])))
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
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, name, err := s.openDrive(ctx, req, meta.ReadOnly)
	if err != nil {
		return nil, err
	}
	defer r.close()
	step := r.access.stepFrom(name)
	if step != "" { // show the way to the caller's subtree, and nothing else
		r.access.Path = name
	}
	dir, err := r.resolve(ctx, name, meta.ModeDir)
	if err != nil {
		return nil, err
	}
	var page []meta.DirEntry
	var listing Listing
	filter := strings.ToLower(req.Query.Get("q"))
	isWhole := filter == "" && step == ""
	if isWhole {
		page, listing, err = r.wholePage(ctx, dir, string(after), int(limit))
	} else {
		page, listing, err = selectPage(r.Names(ctx, dir.Ino), func(e meta.DirEntry) bool {
			return strings.Contains(strings.ToLower(e.Name), filter) && (step == "" || e.Name == step && e.Attr.IsDir())
		}, string(after), int(limit))
	}
	if err == nil {
		listing.Entries, err = r.describeAll(ctx, dir.Ino, page, isWhole)
	}
	return listing, err
}

// describeAll omits the names that were removed since they were listed. It looks up no name
// if the page has the attributes, because many lookups make a session list the whole directory.
func (r driveSession) describeAll(ctx context.Context, dir meta.Ino, page []meta.DirEntry, hasAttrs bool) ([]Entry, error) {
	entries := make([]Entry, len(page))
	var lookups errgroup.Group
	lookups.SetLimit(16)
	for i, e := range page {
		lookups.Go(func() (err error) {
			if !hasAttrs {
				e.Attr, err = r.Lookup(ctx, dir, e.Name)
			}
			if err == nil {
				entries[i], err = r.describe(ctx, e.Name, e.Attr)
			}
			if pathfs.IsGone(err) {
				return nil
			}
			return err
		})
	}
	err := lookups.Wait()
	return slices.DeleteFunc(entries, func(e Entry) bool { return e.Name == "" }), err
}

func (r driveSession) describe(ctx context.Context, name string, a meta.Attr) (_ Entry, err error) {
	e := Entry{
		Name: name, EscapedName: strings.ReplaceAll(url.QueryEscape(name), "+", "%20"), Type: pathfs.TypeName(a.Mode), Size: a.Size,
		Mode: fmt.Sprintf("%04o", a.Mode&meta.ModePerm), UID: a.UID, GID: a.GID, Modified: time.Unix(0, a.Mtime).UTC(),
	}
	if e.Target, err = r.Target(ctx, a); err != nil {
		return Entry{}, err
	}
	return e, nil
}

func (s *Service) readFile(ctx context.Context, req *api.Request) (any, error) {
	offset, offsetErr := number(req.Query, "offset", 0, 0, math.MaxInt64)
	length, err := number(req.Query, "length", maxContent, 0, maxContent)
	if err := cmp.Or(offsetErr, err); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, name, err := s.openDrive(ctx, req, meta.ReadOnly)
	if err != nil {
		return nil, err
	}
	defer r.close()
	before, err := r.resolve(ctx, name, meta.ModeRegular)
	if err != nil {
		return nil, err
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
