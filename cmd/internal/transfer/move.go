package transfer

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Move renames a source to dst, or moves the sources into dst if that is a directory.
// It finds all of them first, and stops at the first that cannot be moved.
func (d Drive) Move(ctx context.Context, sources []string, dst string) error {
	_, old, err := d.locate(ctx, dst)
	needsDir := len(sources) > 1 || meansInside(dst)
	switch {
	case err != nil && (needsDir || !errs.Is(err, errs.NotExist)):
		return err
	case old.kind() == meta.ModeSymlink:
		return errLink(dst, old.target)
	case needsDir && !old.isDir():
		return errs.E("", errs.NotDir, fmt.Sprintf("%q is not a directory, which several sources need", dst), nil)
	}
	var moves [][2]string
	taken := map[string]bool{}
	for _, given := range sources {
		from, e, err := d.locateBelowRoot(ctx, given)
		if err != nil {
			return err
		}
		to := dst
		if old.isDir() {
			to = path.Join(dst, e.name)
		}
		if taken[to] {
			return errs.E("", errs.Usage, fmt.Sprintf("two sources would both become %q", to), nil)
		} else if strings.HasPrefix(to, from+"/") {
			return errs.E("", errs.Invalid, fmt.Sprintf("%q cannot be moved into itself", given), nil)
		}
		taken[to], moves = true, append(moves, [2]string{from, to})
	}
	for _, m := range moves {
		if err := d.rename(ctx, m[0], m[1]); err != nil {
			return errors.Join(errs.E("", errs.Other, fmt.Sprintf("%q to %q", m[0], m[1]), err), d.sync(ctx))
		}
	}
	return d.sync(ctx)
}

func (d Drive) rename(ctx context.Context, from, to string) error {
	s := d.scope()
	defer s.Release()
	oldDir, err := d.Resolve(ctx, s, path.Dir(from))
	if err != nil {
		return err
	}
	newDir, err := d.Resolve(ctx, s, path.Dir(to))
	if err != nil {
		return err
	}
	file, err := s.Lookup(ctx, oldDir.Ino, path.Base(from))
	if err != nil {
		return err
	}
	if old, err := s.Lookup(ctx, newDir.Ino, path.Base(to)); err == nil && old.Ino == file.Ino {
		return errs.E("", errs.Invalid, "they are the same file", nil) // a rename would succeed and do nothing
	}
	return s.Do(ctx, &meta.Rename{OldParent: oldDir.Ino, OldName: path.Base(from), NewParent: newDir.Ino, NewName: path.Base(to)})
}
