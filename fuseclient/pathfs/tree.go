// Package pathfs is the one implementation of using a drive's files without a mount. The public
// package drivefs, the S3 endpoint, the REST routes, the MCP tools, `cp` and file restore are its
// front ends.
//
// It has two levels. A Scope works on inode numbers, and is released as package direct. A Tree adds
// the rules that all front ends share:
//
//   - A path starts at the session's root and never contains "..". Symbolic links are not followed.
//   - Writing or renaming to a path creates its missing parent directories.
//   - A new file belongs to the owner of its directory, so that tools which check ownership, such as
//     git, accept it. Its mode is 0644, or 0755 for a directory, less what a default ACL forbids.
//   - A file gets its name only when it is complete. Until then it is a Draft, which no listing or version
//     of the drive shows. It replaces an old file in one step, and keeps that file's owner, mode and ACL.
//
// Where a release has promised something else for one front end, Options has a name for the difference.
//
// There is no kernel to check mode bits, so access is limited only by the session's token.
//
// This package is not a supported API.
package pathfs

import (
	"cmp"
	"context"
	"log/slog"

	"agentdrive/fuseclient"
	"agentdrive/metaserver/meta"
)

// Options are the ways in which a front end departs from the rules of the package.
type Options struct {
	// FollowLinks resolves the symbolic links that stay within the session's root, except for a link
	// that is itself being replaced, renamed or removed (drivefs, MCP).
	FollowLinks bool
	// Subtree is the path of the session's root in the drive. With Subtree "/a", the link
	// "../a/file" in the root can be followed, although it leaves the root on its way.
	Subtree string

	// NoParents fails with errs.NotExist instead of creating parent directories (a rename with REST or `mv`).
	NoParents bool
	// MakeParent, if set, creates each missing parent directory (S3 marks the directory, and file
	// restore copies it from the backup).
	MakeParent func(context.Context, Place) (meta.Attr, error)

	// FileMode and DirMode replace the permissions 0644 and 0755 of new files and directories (S3, MCP).
	FileMode, DirMode uint32
	// Owner, if set, owns all new files, including replacements (`cp` by a user other than root).
	// The servers also apply a directory's sticky bit to that user when Commit replaces a file.
	Owner *meta.Cred

	// Inherit says which access rules a replacement takes from the old file.
	Inherit Inheritance
	// InheritXattrs also gives a replacement the old file's "user." attributes (all but S3, where they
	// are the metadata that a put replaces, and file restore).
	InheritXattrs bool
	// Resumable makes Install derive its temporary name from the final name, so that the next run
	// removes what a killed run has left (file restore).
	Resumable bool

	// Log, if set, gets the failures that no call returns.
	Log *slog.Logger
}

// Tree is the files below a session's root. Like its Scope, it holds the inodes that its calls return
// until Release. Safe for concurrent use.
type Tree struct {
	*Scope
	Options
}

// New returns a tree that holds nothing yet.
func New(c *fuseclient.Client, o Options) *Tree {
	o.FileMode, o.DirMode = cmp.Or(o.FileMode, 0o644), cmp.Or(o.DirMode, 0o755)
	return &Tree{NewScope(c, *cmp.Or(o.Owner, new(meta.Cred))), o}
}

// Sub returns an empty tree with the same session and options, to be released separately.
func (t *Tree) Sub() *Tree { return &Tree{t.Scope.Sub(), t.Options} }

// Flush is Sync, and also fails if the session has ever lost a buffered change.
func (t *Tree) Flush(ctx context.Context) error {
	if err := t.Sync(ctx); err != nil {
		return err
	}
	return t.Lost()
}

// ownerLike returns the owner of a new file that is created in the directory a, or replaces the file a.
func (t *Tree) ownerLike(a meta.Attr) meta.Cred {
	if t.Owner != nil {
		return *t.Owner
	}
	return meta.Cred{UID: a.UID, GID: a.GID}
}
