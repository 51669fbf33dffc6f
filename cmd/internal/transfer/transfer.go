// Package transfer copies files and trees between the local filesystem and a drive.
// docs/guide/copying.md has the guarantees.
package transfer

import (
	"context"
	"fmt"
	"io"
	"path"
	"sync/atomic"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Filesystem is one side of a copy: Local, or a Drive.
type Filesystem interface {
	// locate finds a path that the user gave, and returns its real name.
	locate(ctx context.Context, path string) (string, entry, error)
	openDir(ctx context.Context, path string) (directory, error)
	mkdirAll(ctx context.Context, path string, perm uint32) error
	// broken returns an error once there is no point in trying further files.
	broken() error
	sync(ctx context.Context) error
}

// directory is an open directory. No method follows a symbolic link.
type directory interface {
	dirWriter
	list(ctx context.Context) ([]entry, error)
	stat(ctx context.Context, name string) (entry, error)
	enter(ctx context.Context, name string) (directory, error)
	open(ctx context.Context, name string) (source, error)
	close()
}

// dirWriter changes a directory. An old file is either replaced atomically or left as it was.
type dirWriter interface {
	// prepareDir makes sure that a subdirectory exists and can be filled. old is nil if it is missing.
	prepareDir(ctx context.Context, e entry, old *entry) error
	// finish gives the directory itself the attributes of e, unless that is nil.
	finish(ctx context.Context, e *entry) error
	putFile(ctx context.Context, c *content, replace bool) error
	putSymlink(ctx context.Context, e entry) error
	// link makes to a hard link of from, unless it is one. Both are paths below the directory.
	link(ctx context.Context, from, to string) (changed bool, err error)
	setAttrs(ctx context.Context, e entry) error
}

// source is a regular file that is open for reading.
type source interface {
	stat(ctx context.Context) (entry, error)
	// find returns the offset of the next data or hole, or end.
	find(ctx context.Context, off, end uint64, hole bool) (uint64, error)
	section(ctx context.Context, off, length uint64) io.ReadCloser
	close()
}

type fileID struct{ device, inode uint64 }

type entry struct {
	name         string
	id           fileID
	mode         uint32 // as in stat(2)
	size, links  uint64
	mtime, ctime int64 // nanoseconds
	sparse       bool
	target       string
}

func (e entry) kind() uint32 { return e.mode & meta.ModeType }
func (e entry) isDir() bool  { return e.kind() == meta.ModeDir }

func (e entry) isSpecial() bool {
	return !e.isDir() && e.kind() != meta.ModeRegular && e.kind() != meta.ModeSymlink
}

// perm is the mode of a copy. Owners are not kept, so a setuid program would run as somebody else.
func (e entry) perm() uint32 {
	if e.isDir() {
		return e.mode & meta.ModePerm
	}
	return e.mode & meta.ModePerm &^ (meta.ModeSetuid | meta.ModeSetgid)
}

func (e entry) sameContent(o entry) bool {
	return e.kind() == o.kind() && e.size == o.size && e.mtime == o.mtime && e.target == o.target
}

// Progress can be read during a copy. Directories count only as failures.
type Progress struct {
	Copied, Skipped, Failed atomic.Int64
	Bytes                   atomic.Int64 // transferred
	Done                    atomic.Int64 // bytes, with holes and unchanged files
}

// ErrIncomplete says that everything but the paths given to OnError is copied and durable.
var ErrIncomplete = errs.E("", errs.IO, "some files were not copied", nil).WithHint("fix the causes and repeat the command")

// Job is one copy.
type Job struct {
	From, To  Filesystem
	Src, Dst  string
	Recursive bool
	// OnError gets the failures after which the copy of a tree goes on, one at a time,
	// with their paths below Src.
	OnError func(path string, err error)
	Progress
}

// Run returns nil once everything is copied and durable. The contents of a directory go
// into Dst. A file goes into Dst if that is a directory or ends in a slash.
func (j *Job) Run(ctx context.Context) error {
	src, e, err := j.From.locate(ctx, j.Src)
	if err != nil {
		return err
	}
	if e.isDir() && !j.Recursive {
		return errs.E("", errs.Usage, fmt.Sprintf("%q is a directory", j.Src), nil).WithHint("copy its contents with -r")
	}
	dst, old, err := j.To.locate(ctx, j.Dst)
	missing := errs.Is(err, errs.NotExist)
	if err != nil && !missing {
		return err
	}
	if missing || e.kind() == meta.ModeSymlink {
		dst = j.Dst
	}
	_, last := path.Split(j.Dst)
	switch {
	case old.kind() == meta.ModeSymlink:
		err = errs.E("", errs.NotDir, fmt.Sprintf("%q is a symbolic link to %q", j.Dst, old.target), nil).
			WithHint("links on a drive are not followed; give the path of the target")
	case e.isDir() && missing:
		err = j.copyTree(ctx, src, dst, e, nil)
	case e.isDir():
		err = j.copyTree(ctx, src, dst, e, &old)
	case old.isDir() || last == "" || last == "." || last == "..":
		err = j.copySingle(ctx, src, path.Join(dst, path.Base(j.Src)), e)
	default:
		err = j.copySingle(ctx, src, dst, e)
	}
	if err == nil {
		err = j.To.sync(ctx)
	}
	if err == nil && j.Failed.Load() > 0 {
		return ErrIncomplete
	}
	return err
}

func (j *Job) copySingle(ctx context.Context, src, dst string, e entry) error {
	if err := j.To.mkdirAll(ctx, path.Dir(dst), 0o755); err != nil {
		return err
	}
	p, err := j.openPair(ctx, path.Dir(src), path.Dir(dst))
	if err != nil {
		return err
	}
	defer p.close()
	var old *entry
	e.name = path.Base(dst)
	if found, err := p.dst.stat(ctx, e.name); err == nil {
		old = &found
	} else if !errs.Is(err, errs.NotExist) {
		return err
	}
	if err = checkKinds(e, old); err == nil {
		err = j.copyFile(ctx, p, path.Base(src), e, old)
	}
	if err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("%q to %q", j.Src, dst), err)
	}
	return p.dst.finish(ctx, nil)
}

// Size returns what Done will reach. It leaves errors for Run to report.
func (j *Job) Size(ctx context.Context) int64 {
	src, e, err := j.From.locate(ctx, j.Src)
	if err != nil || !e.isDir() {
		return int64(e.size)
	}
	d, err := j.From.openDir(ctx, src)
	if err != nil {
		return 0
	}
	return treeSize(ctx, d)
}

func treeSize(ctx context.Context, d directory) (size int64) {
	defer d.close()
	entries, _ := d.list(ctx)
	for _, e := range entries {
		if !e.isDir() {
			size += int64(e.size)
		} else if sub, err := d.enter(ctx, e.name); err == nil {
			size += treeSize(ctx, sub)
		}
	}
	return size
}
