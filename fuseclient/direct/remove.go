package direct

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// maxDepth bounds the memory of a deletion. No path can name anything deeper.
const maxDepth = meta.MaxPath / 2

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
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) {
		return nil
	}
	return err
}
