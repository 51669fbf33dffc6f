package pathfs

import (
	"context"
	"fmt"
	"iter"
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

// SortedPage returns the n entries that have the least keys greater than after, in order. The servers list a
// directory in hash order, so it reads all entries, but its memory does not grow with the directory.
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
