package drivemcp

import (
	"context"
	"errors"
	"fmt"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// As with S3, every user who can enter a directory may change what an agent creates there.
const fileMode, dirMode = 0o666, 0o777

// files is the caller's subtree, for the duration of a call.
type files struct {
	*pathfs.Tree
	ctx  context.Context
	mode meta.MountMode
}

func newFiles(ctx context.Context, client *fuseclient.Client, subtree string) *files {
	options := pathfs.Options{FollowLinks: true, Subtree: subtree, FileMode: fileMode, DirMode: dirMode, InheritXattrs: true}
	return &files{pathfs.New(client, options), ctx, client.Mode()}
}

// lookup finds a path, and also returns its clean form.
func (f *files) lookup(name string) (_ string, a meta.Attr, err error) {
	if name, err = pathfs.Clean(name); err == nil {
		a, err = f.Resolve(f.ctx, name)
	}
	return name, a, err
}

// fileAt finds a regular file, provided that it has the version. "" matches any.
func (f *files) fileAt(name, version string) (m pathfs.Match, err error) {
	if name, err = pathfs.Clean(name); err != nil {
		return m, err
	}
	if m.Place, m.File, err = f.FindTarget(f.ctx, name); err != nil {
		return m, err
	}
	if err = f.CheckType(f.ctx, name, m.File, meta.ModeRegular); err == nil && version != "" && version != pathfs.Version(m.File) {
		err = errs.E("", errs.Stale, fmt.Sprintf("%.300q has changed since version %.40q; read it again", name, version), nil)
	}
	return m, err
}

// checkUnused refuses to replace a file that a program is writing, unless force is set.
func (f *files) checkUnused(old pathfs.Match, force bool) error {
	if force {
		return nil
	}
	err := f.AwaitUnused(f.ctx, old)
	if errs.Is(err, errs.WouldBlock) {
		return errs.E("", errs.Other, "", err).WithHint("stop that program first, or set force, which loses what the program writes later")
	}
	return err
}

// untilUnchanged repeats an attempt that another writer has overtaken.
func (f *files) untilUnchanged(attempt func() error) error {
	for {
		if err := attempt(); !errors.Is(err, pathfs.ErrChanged) {
			return err
		}
		f.Release()
	}
}
