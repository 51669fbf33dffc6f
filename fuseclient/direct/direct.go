// Package direct accesses a drive by inode numbers, through a fuseclient.Client and without FUSE.
// Package drivefs does the same by paths, and is the better choice for most programs.
//
// There is no kernel to check mode bits, so access is limited only by the session's token.
// Symbolic links are never followed. Changes are buffered as on a mount: except for
// Draft.Commit, they are durable after Scope.Sync.
//
// The types and their methods are documented in fuseclient/pathfs.
//
// This package is not a supported API.
package direct

import (
	"context"
	"io"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

type (
	// Scope holds the inodes that its calls return and the files that it opens, until Release.
	Scope = pathfs.Scope
	// Draft is a file that has no name until Commit.
	Draft = pathfs.Draft
	// Reader streams a range of a file, and reads ahead.
	Reader = pathfs.Reader
	// Existing says what Draft.Commit does if the name is taken.
	Existing = pathfs.Existing
)

// The choices of Existing.
const Exclusive, Replace = pathfs.Exclusive, pathfs.Replace

// TempPrefix starts the name that a file has just before it replaces another.
const TempPrefix = pathfs.TempPrefix

// New returns an empty scope whose methods create files as cred.
func New(c *fuseclient.Client, cred meta.Cred) *Scope { return pathfs.NewScope(c, cred) }

// Call executes op, with the Cred that it has, and returns its result.
func Call[T meta.Result](ctx context.Context, s *Scope, op meta.Op) (T, error) {
	return pathfs.Call[T](ctx, s, op)
}

// NewReader reads length bytes from off on. Close it before releasing the file's scope.
func NewReader(ctx context.Context, f *fuseclient.File, off, length uint64) *Reader {
	return pathfs.NewReader(ctx, f, off, length)
}

// WriteFrom writes all of r to f from off on, and returns the number of bytes.
func WriteFrom(ctx context.Context, f *fuseclient.File, off uint64, r io.Reader) (uint64, error) {
	return pathfs.WriteFrom(ctx, f, off, r)
}

// Version differs after every write to a file, and after its replacement.
func Version(a meta.Attr) string { return pathfs.Version(a) }
