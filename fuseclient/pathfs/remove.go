package pathfs

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// maxDepth bounds the memory of a deletion. No path can name anything deeper.
const maxDepth = meta.MaxPath / 2

// Unlink removes the name of anything but a directory.
func (t *Tree) Unlink(ctx context.Context, p Place) error {
	return p.explain(t.Do(ctx, &meta.Unlink{Parent: p.Dir.Ino, Name: p.Name}))
}

// Remove removes a file or an empty directory. mode is that of the inode at p.
func (t *Tree) Remove(ctx context.Context, p Place, mode uint32) error {
	if mode&meta.ModeType != meta.ModeDir {
		return t.Unlink(ctx, p)
	}
	return p.explain(t.Do(ctx, &meta.Rmdir{Parent: p.Dir.Ino, Name: p.Name}))
}

// RemoveAll removes the file a, or the directory a with its contents, from p. It is not atomic.
func (t *Tree) RemoveAll(ctx context.Context, p Place, a meta.Attr) error {
	if !a.IsDir() {
		return t.Unlink(ctx, p)
	}
	return t.RemoveTree(ctx, a.Ino, p.Dir.Ino, p.Name)
}

// removeAny is Remove for an inode of unknown type.
func (t *Tree) removeAny(ctx context.Context, p Place) error {
	err := t.Unlink(ctx, p)
	if errs.Is(err, errs.IsDir) {
		return t.Remove(ctx, p, meta.ModeDir)
	}
	return err
}

// RemoveTree empties the directory dir, and then removes its name from parent. It is not atomic.
func (s *Scope) RemoveTree(ctx context.Context, dir, parent meta.Ino, name string) error {
	return s.removeTree(ctx, dir, &meta.Rmdir{Parent: parent, Name: name}, 0)
}

func (s *Scope) removeTree(ctx context.Context, dir meta.Ino, rmdir *meta.Rmdir, depth int) error {
	if depth > maxDepth {
		return errs.E("", errs.Invalid, fmt.Sprintf("directories are nested more than %d deep; use rm -r on a mount", maxDepth), nil)
	}
	remove := func(op meta.Op) error { return ignoreMissing(s.Do(ctx, op)) }
	for cookie, done := uint64(0), false; !done; {
		page, err := Call[*meta.DirResult](ctx, s, &meta.ReadDir{Dir: dir, Cookie: cookie, Limit: 256})
		if err != nil {
			return ignoreMissing(err)
		}
		var unlinks errgroup.Group
		unlinks.SetLimit(32)
		for _, e := range page.Entries {
			cookie = e.Cookie
			if !e.Attr.IsDir() {
				unlinks.Go(func() error { return remove(&meta.Unlink{Parent: dir, Name: e.Name}) })
			}
		}
		err = unlinks.Wait()
		for _, e := range page.Entries {
			if err == nil && e.Attr.IsDir() {
				err = s.removeTree(ctx, e.Attr.Ino, &meta.Rmdir{Parent: dir, Name: e.Name}, depth+1)
			}
		}
		if err != nil {
			return err
		}
		done = page.EOF
	}
	return remove(rmdir)
}

// ignoreMissing accepts that another client has removed a name or directory first.
func ignoreMissing(err error) error {
	if IsGone(err) {
		return nil
	}
	return err
}
