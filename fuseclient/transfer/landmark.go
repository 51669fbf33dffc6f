package transfer

import (
	"context"
	"errors"
	"slices"
)

// landmark is a path on one side of a copy, which a mount may also show on the other side.
type landmark struct {
	fs    Filesystem
	path  string
	inode uint64
}

// is recognizes the landmark in dir, by its inode number and change time. The copy may be
// advancing that time.
func (l landmark) is(ctx context.Context, dir directory, e entry) bool {
	if e.id.inode != l.inode {
		return false
	}
	_, before, beforeErr := l.fs.locate(ctx, l.path)
	e, err := dir.stat(ctx, e.name)
	_, after, afterErr := l.fs.locate(ctx, l.path)
	return errors.Join(beforeErr, err, afterErr) == nil && before.ctime <= e.ctime && e.ctime <= after.ctime
}

type landmarks []landmark

func (all landmarks) has(ctx context.Context, dir directory, e entry) bool {
	return slices.ContainsFunc(all, func(l landmark) bool { return l.is(ctx, dir, e) })
}
