package pathfs

import (
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// IsLink reports whether an inode is a symbolic link.
func IsLink(a meta.Attr) bool { return a.Mode&meta.ModeType == meta.ModeSymlink }

// TypeName returns the word for a file's type in JSON and in messages.
func TypeName(mode uint32) string {
	switch mode & meta.ModeType {
	case meta.ModeRegular:
		return "file"
	case meta.ModeDir:
		return "directory"
	case meta.ModeSymlink:
		return "symlink"
	}
	return "special"
}

// Target returns the target of a symbolic link, and "" for any other file.
func (t *Tree) Target(ctx context.Context, a meta.Attr) (string, error) {
	if !IsLink(a) {
		return "", nil
	}
	return t.Readlink(ctx, a.Ino)
}

// CheckType explains why the file at a path does not have the type want, such as meta.ModeDir. It fails with
// errs.IsDir for a directory, with errs.NotDir for a link or instead of a directory, and otherwise with errs.Unsupported.
func (t *Tree) CheckType(ctx context.Context, name string, a meta.Attr, want uint32) error {
	kind, text := errs.Unsupported, "is a device, socket or named pipe"
	switch {
	case a.Mode&meta.ModeType == want:
		return nil
	case IsLink(a):
		target, err := t.Readlink(ctx, a.Ino)
		if err != nil {
			return err
		}
		return LinkError(name, target)
	case want == meta.ModeDir:
		kind, text = errs.NotDir, "is not a directory"
	case a.IsDir():
		kind, text = errs.IsDir, "is a directory, not a file"
	}
	return errs.E("", kind, fmt.Sprintf("%.300q %s", name, text), nil)
}

// LinkError refuses a path that is a symbolic link.
func LinkError(name, target string) error {
	return errs.E("", errs.NotDir, fmt.Sprintf("%.300q is a symbolic link to %.300q", name, target), nil).
		WithHint("links on a drive are not followed; give the path of the target")
}

// SortedPage returns the n entries that have the least keys greater than after, in order.
// It reads all entries, but its memory does not grow with the directory.
func SortedPage(all iter.Seq2[meta.DirEntry, error], key func(meta.DirEntry) string, after string, n int) (page []meta.DirEntry, _ error) {
	trim := func() {
		slices.SortFunc(page, func(a, b meta.DirEntry) int { return strings.Compare(key(a), key(b)) })
		page = page[:min(len(page), n)]
	}
	for e, err := range all {
		if err != nil {
			return nil, err
		}
		if key(e) > after {
			page = append(page, e)
		}
		if len(page) == 2*n {
			trim()
		}
	}
	trim()
	return page, nil
}

// Sorted iterates over the entries of a directory whose keys are greater than after, in order and with all attributes.
// The cost grows with the entries that the loop takes, of which the caller expects first. The entries are not held,
// and lack the changes that this session has not synced.
func (s *Scope) Sorted(ctx context.Context, dir meta.Ino, order meta.ListOrder, after string, first int) iter.Seq2[meta.DirEntry, error] {
	return func(yield func(meta.DirEntry, error) bool) {
		for after, n, more := after, first, true; more; n = min(8*n, math.MaxInt32) {
			var page []meta.DirEntry
			var err error
			if page, more, err = s.sortedAfter(ctx, dir, order, after, n); err != nil {
				yield(meta.DirEntry{}, err)
				return
			}
			for _, e := range page {
				after = order.Key(e.Name, e.Attr.Mode)
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}

// sortedAfter returns up to n entries.
func (s *Scope) sortedAfter(ctx context.Context, dir meta.Ino, order meta.ListOrder, after string, n int) (page []meta.DirEntry, more bool, err error) {
	if s.client.ClusterVersion() < meta.GateListOrders {
		page, err = SortedPage(s.Entries(ctx, dir), func(e meta.DirEntry) string { return order.Key(e.Name, e.Attr.Mode) }, after, n)
		return page, len(page) == n, err
	}
	res, err := Call[*meta.SortedResult](ctx, s, &meta.ListSorted{Dir: dir, Order: order, From: after + "\x00", Limit: uint32(n)})
	if err != nil {
		return nil, false, err
	}
	for _, e := range res.Entries {
		page = append(page, meta.DirEntry{Name: e.Name, Attr: e.Attr})
	}
	return page, !res.EOF, nil
}
