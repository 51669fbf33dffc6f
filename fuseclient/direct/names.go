package direct

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Stat returns an inode's current attributes.
func (s *Scope) Stat(ctx context.Context, ino meta.Ino) (meta.Attr, error) {
	r, err := Call[*meta.AttrResult](ctx, s, &meta.GetAttr{Ino: ino})
	if err != nil {
		return meta.Attr{}, err
	}
	return r.Attr, nil
}

// Lookup finds one name in a directory.
func (s *Scope) Lookup(ctx context.Context, dir meta.Ino, name string) (meta.Attr, error) {
	return s.entry(ctx, &meta.Lookup{Parent: dir, Name: name})
}

// Readlink returns the target of a symbolic link.
func (s *Scope) Readlink(ctx context.Context, ino meta.Ino) (string, error) {
	r, err := Call[*meta.BytesResult](ctx, s, &meta.Readlink{Ino: ino})
	if err != nil {
		return "", err
	}
	return string(r.Data), nil
}

// Make creates an inode, or fails with errs.Exist. It fills in Cred, and applies the
// directory's default ACL.
func (s *Scope) Make(ctx context.Context, op meta.Make) (meta.Attr, error) {
	op.Cred, op.Excl = s.cred, true
	op.Inherit(0)
	return s.entry(ctx, &op)
}

func (s *Scope) entry(ctx context.Context, op meta.Op) (meta.Attr, error) {
	r, err := Call[*meta.EntryResult](ctx, s, op)
	if err != nil {
		return meta.Attr{}, err
	}
	return r.Attr, nil
}

// Resolve finds a path below the session's root. It fails with errs.Invalid for "..", and
// with errs.NotDir if the path leads through a file or symbolic link.
func (s *Scope) Resolve(ctx context.Context, path string) (meta.Attr, error) {
	return s.walk(ctx, path, s.Lookup)
}

// MkdirAll is Resolve for a directory, and creates the missing ones.
func (s *Scope) MkdirAll(ctx context.Context, path string, perm uint32) (meta.Attr, error) {
	return s.walk(ctx, path, func(ctx context.Context, dir meta.Ino, name string) (meta.Attr, error) {
		return s.EnsureDir(ctx, dir, name, perm)
	})
}

// EnsureDir finds or creates a subdirectory. It fails with errs.NotDir if something else has the name.
func (s *Scope) EnsureDir(ctx context.Context, dir meta.Ino, name string, perm uint32) (meta.Attr, error) {
	for {
		attr, err := s.Lookup(ctx, dir, name)
		if errs.Is(err, errs.NotExist) {
			attr, err = s.Make(ctx, meta.Make{Parent: dir, Name: name, Mode: meta.ModeDir | perm})
		}
		if err == nil && !attr.IsDir() {
			err = errs.E("", errs.NotDir, fmt.Sprintf("%q is a file or symbolic link, not a directory", name), nil)
		}
		if !errs.Is(err, errs.Exist) {
			return attr, err
		}
	}
}

func (s *Scope) walk(ctx context.Context, path string, step func(context.Context, meta.Ino, string) (meta.Attr, error)) (attr meta.Attr, err error) {
	names := slices.DeleteFunc(strings.Split(path, "/"), func(name string) bool { return name == "" || name == "." })
	for _, name := range names {
		if err := rules.CheckName(name); err != nil {
			return attr, err
		}
	}
	attr = s.client.Root()
	if len(names) == 0 {
		return s.Stat(ctx, attr.Ino)
	}
	for _, name := range names {
		if !attr.IsDir() {
			return meta.Attr{}, errs.E("", errs.NotDir, fmt.Sprintf("%.300q leads through a file or symbolic link", path), nil)
		}
		if attr, err = step(ctx, attr.Ino, name); errs.Is(err, errs.NotExist) {
			return attr, errs.E("", errs.NotExist, fmt.Sprintf("%.300q does not exist", path), nil)
		} else if err != nil {
			return attr, err
		}
	}
	return attr, nil
}

// Names iterates over a directory in hash order. Attr has only Ino and the type.
// An error ends the iteration.
func (s *Scope) Names(ctx context.Context, dir meta.Ino) iter.Seq2[meta.DirEntry, error] {
	return s.list(ctx, dir, false)
}

// Entries is Names with all attributes. An entry is held only during its turn of the loop.
func (s *Scope) Entries(ctx context.Context, dir meta.Ino) iter.Seq2[meta.DirEntry, error] {
	return s.list(ctx, dir, true)
}

func (s *Scope) list(ctx context.Context, dir meta.Ino, plus bool) iter.Seq2[meta.DirEntry, error] {
	return func(yield func(meta.DirEntry, error) bool) {
		held := s.Sub()
		defer held.Release()
		for cookie, done := uint64(0), false; !done; held.Release() {
			page, err := Call[*meta.DirResult](ctx, held, &meta.ReadDir{Dir: dir, Cookie: cookie, Limit: 1024, Plus: plus})
			if err != nil {
				yield(meta.DirEntry{}, err)
				return
			}
			for _, e := range page.Entries {
				cookie = e.Cookie
				if !yield(e, nil) {
					return
				}
			}
			done = page.EOF
		}
	}
}
