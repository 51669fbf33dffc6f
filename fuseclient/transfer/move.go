package transfer

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	"agentdrive/fuseclient/pathfs"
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
		return pathfs.LinkError(dst, old.target)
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
	t := d.Tree()
	t.NoParents = true
	defer t.Release()
	for _, m := range moves {
		if err := t.Rename(ctx, d.inSession(m[0]), d.inSession(m[1]), pathfs.Replace); err != nil {
			return errors.Join(errs.E("", errs.Other, fmt.Sprintf("%q to %q", m[0], m[1]), err), d.sync(ctx, "/"))
		}
	}
	return d.sync(ctx, "/")
}
