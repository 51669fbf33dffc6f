package transfer

import (
	"context"
	"fmt"
	"path"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

var errLoop = errs.E("", errs.Invalid, "a symbolic link leads back to a directory that contains it", nil).
	WithHint("leave it out with --exclude, or copy without -L")

// following is a source that shows the target of each symbolic link in the link's place.
type following struct{ Filesystem }

func followLinks(fs Filesystem) Filesystem {
	if d, ok := fs.(Drive); ok {
		d.followLinks = true
		fs = d
	}
	return following{fs}
}

func (f following) openDir(ctx context.Context, name string) (directory, error) {
	return followingDir{fs: f.Filesystem}.enter(ctx, name)
}

type followingDir struct {
	directory
	fs    Filesystem // follows the links in paths
	path  string
	chain []fileID // the directories from the top to this one
}

func (d followingDir) list(ctx context.Context) ([]entry, error) {
	entries, err := d.directory.list(ctx)
	for i, e := range entries {
		if e.kind() != meta.ModeSymlink {
			continue
		}
		if target, err := d.stat(ctx, e.name); err == nil {
			target.inDataDir = inLocalDataDir(d.fs, path.Join(d.path, e.name))
			entries[i] = target
		} else {
			entries[i].unreachable = errs.E("", errs.Other, fmt.Sprintf("cannot follow the symbolic link to %q", e.target), err).WithHint(errs.HintOf(errLoop))
		}
	}
	return entries, err
}

func (d followingDir) enter(ctx context.Context, name string) (directory, error) {
	name, e, err := d.fs.locate(ctx, path.Join(d.path, name))
	if err != nil {
		return nil, err
	} else if slices.Contains(d.chain, e.id) {
		return nil, errLoop
	}
	sub, err := d.fs.openDir(ctx, name)
	return followingDir{sub, d.fs, name, append(slices.Clip(d.chain), e.id)}, err
}

func (d followingDir) open(ctx context.Context, name string) (source, error) {
	return d.fs.openFile(ctx, path.Join(d.path, name))
}

func (d followingDir) stat(ctx context.Context, name string) (entry, error) {
	_, e, err := d.fs.locate(ctx, path.Join(d.path, name))
	e.name, e.links = name, 1
	return e, err
}
