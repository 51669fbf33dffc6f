// Package transfer copies files and trees between the local filesystem and drives,
// and moves and removes them on a drive.
// docs/reference/copying.md has the guarantees.
//
// This package is not a supported API.
package transfer

import (
	"context"
	"io"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Filesystem is one side of a copy: Local, or a Drive.
type Filesystem interface {
	// locate finds a path that the user gave, and returns its real name.
	locate(ctx context.Context, path string) (string, entry, error)
	openDir(ctx context.Context, path string) (directory, error)
	openFile(ctx context.Context, path string) (source, error)
	// absolute returns a path from the root, and the highest directory that may be read.
	absolute(path string) (abs, top string, err error)
	mkdirAll(ctx context.Context, path string, perm uint32) error
	// broken returns an error once there is no point in trying further files.
	broken() error
	// sessionLost reports whether a failure may be due to the end of a session.
	sessionLost(ctx context.Context, failure error) bool
	// sync makes the changes at and below a path durable.
	sync(ctx context.Context, path string) error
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
	// acl returns the access ACL of a file, or nil.
	acl(ctx context.Context, name string) ([]byte, error)
	// remove deletes a file, a symbolic link or an empty directory.
	remove(ctx context.Context, e entry) error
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
	born         int64 // 0 for a local file
	sparse       bool
	mountPoint   bool
	inDataDir    bool // for the target of a followed link
	target       string
	unreachable  error // why a link cannot be followed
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

// looksLike compares what can be seen without reading a file.
func (e entry) looksLike(o entry) bool {
	return e.kind() == o.kind() && e.size == o.size && e.mtime == o.mtime && e.target == o.target
}

// isUnchanged compares two states of one file.
func (e entry) isUnchanged(before entry) bool { return e.looksLike(before) && e.ctime == before.ctime }

// statIfExists returns nil for a name that is free.
func statIfExists(ctx context.Context, d directory, name string) (*entry, error) {
	e, err := d.stat(ctx, name)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &e, nil
}
