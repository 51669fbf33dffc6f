//go:build linux

package fold

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// parallelFiles is the number of files that wait for the servers at the same time.
const parallelFiles = 16

// filler creates the missing files, and writes bytes and attributes. One goroutine walks and adds
// names, and workers write to the files.
type filler struct {
	stage   *pathfs.Tree
	workers *errgroup.Group
}

func fill(ctx context.Context, stage *pathfs.Tree, layer *os.File, upper *upperLayer) error {
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(parallelFiles + 1)
	w := &filler{stage, workers}
	workers.Go(func() error {
		if err := w.visit(ctx, layer, entry{name: upperDir, file: upper.root}, ""); err != nil {
			return err
		}
		return w.visitIndex(ctx, layer, upper.index)
	})
	return workers.Wait()
}

func (w *filler) visit(ctx context.Context, parent *os.File, dir entry, path string) error {
	opened, err := openIn(parent, dir.name)
	if err != nil {
		return err
	}
	defer opened.Close()
	for _, e := range dir.entries {
		switch {
		case e.file == nil || e.skipped:
		case e.isDir():
			err = w.visit(ctx, opened, e, path+"/"+e.name)
		default:
			err = inFile(path+"/"+e.name, w.add(ctx, opened, dir.ino, e, path+"/"+e.name))
		}
		if err != nil {
			return err
		}
	}
	if dir.unchanged {
		return nil
	}
	attr, err := w.stage.Stat(ctx, dir.ino)
	if err == nil {
		err = setAttributes(ctx, w.stage, dir.file, attr)
	}
	return inFile(path+"/", err)
}

// visitIndex writes the inherited files that have changed under a name which is gone, or in a skipped directory.
func (w *filler) visitIndex(ctx context.Context, layer *os.File, index []entry) error {
	if len(index) == 0 {
		return nil
	}
	opened, err := openIn(layer, indexDir)
	if err != nil {
		return err
	}
	defer opened.Close()
	for _, e := range index {
		if e.filled || e.unchanged {
			continue
		}
		if _, err = hold(ctx, w.stage, e.ino); err == nil {
			err = w.add(ctx, opened, 0, e, e.name)
		}
		if err != nil && !errs.Is(err, errs.Stale) { // a file without names stays in the index while it is open
			return err
		}
	}
	return nil
}

func inFile(path string, err error) error {
	if err != nil {
		return fmt.Errorf("%.300q: %w", path, err)
	}
	return nil
}

// add gives a file its name if that is missing. At the file's first name, it starts a worker.
func (w *filler) add(ctx context.Context, parent *os.File, dir meta.Ino, e entry, path string) (err error) {
	if e.missing && e.ino != 0 {
		if _, err = hold(ctx, w.stage, e.ino); err == nil {
			err = w.stage.Do(ctx, &meta.Link{Ino: e.ino, Parent: dir, Name: e.name})
		}
	}
	if err != nil || e.filled || e.unchanged {
		return err
	}
	e.filled = true
	held := w.stage.Sub()
	var attr meta.Attr
	var local *os.File
	if e.ino == 0 {
		attr, err = create(ctx, held, dir, e)
	}
	if err == nil && e.kind() == meta.ModeRegular && !e.metacopy {
		local, err = openIn(parent, e.name)
	}
	if err != nil {
		held.Release()
		return err
	}
	w.workers.Go(func() error {
		defer held.Release()
		return inFile(path, write(ctx, held, e.file, local, attr))
	})
	return nil
}

// write makes the stage's inode equal to f. It closes local, which has the bytes, or is nil if none can differ.
// attr is zero unless the inode has just been created.
func write(ctx context.Context, stage *pathfs.Tree, f *file, local *os.File, attr meta.Attr) (err error) {
	if local != nil {
		defer local.Close()
	}
	if attr.Ino == 0 {
		if attr, err = hold(ctx, stage, f.ino); err != nil {
			return err
		}
	}
	if local != nil {
		probeErr := probeWriters(local) // stores through a mapping need not change the ctime
		f.unsettled, f.hasWriter = probeErr != nil, errors.Is(probeErr, unix.EAGAIN)
		if err := copyContent(ctx, stage, local, f.size, attr); err != nil {
			return err
		}
		if attr, err = stage.Stat(ctx, f.ino); err != nil {
			return err
		}
	}
	return setAttributes(ctx, stage, f, attr)
}

// setAttributes changes what differs from attr. The mode comes last, because a new owner or ACL can change it.
func setAttributes(ctx context.Context, stage *pathfs.Tree, f *file, attr meta.Attr) error {
	hasOtherOwner := attr.UID != f.uid || attr.GID != f.gid
	if hasOtherOwner {
		if err := stage.Do(ctx, &meta.SetAttr{Ino: f.ino, Set: meta.SetUID | meta.SetGID, UID: f.uid, GID: f.gid}); err != nil {
			return err
		}
	}
	changed, err := setXattrs(ctx, stage, f, attr)
	if err != nil || !changed && !hasOtherOwner && attr.Mode == f.mode && attr.Mtime == f.mtime {
		return err
	}
	op := &meta.SetAttr{Ino: f.ino, Set: meta.SetAtime | meta.SetMtime, Mode: f.mode & meta.ModePerm, Atime: f.atime, Mtime: f.mtime}
	if f.kind() != meta.ModeSymlink {
		op.Set |= meta.SetMode
	}
	return stage.Do(ctx, op)
}

func setXattrs(ctx context.Context, stage *pathfs.Tree, f *file, attr meta.Attr) (changed bool, err error) {
	present := new(meta.NamesResult)
	if attr.Xattrs {
		if present, err = pathfs.Call[*meta.NamesResult](ctx, stage.Scope, &meta.ListXattr{Ino: f.ino}); err != nil {
			return false, err
		}
	}
	for _, name := range present.Names {
		if _, kept := f.xattrs[name]; kept {
			continue
		}
		if err := stage.RemoveXattr(ctx, f.ino, name); err != nil {
			return false, err
		}
		changed = true
	}
	for name, value := range f.xattrs {
		if slices.Contains(present.Names, name) {
			if old, err := stage.Xattr(ctx, attr, name); err != nil {
				return false, err
			} else if bytes.Equal(old, value) {
				continue
			}
		}
		if err := stage.Do(ctx, &meta.SetXattr{Ino: f.ino, Name: name, Value: value}); err != nil {
			return false, err
		}
		changed = true
	}
	return changed, nil
}
