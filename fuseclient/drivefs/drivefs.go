// Package drivefs reads and writes the files of a drive from a Go program, without a mount.
// docs/guide/go.md has an example.
//
// Paths are those of package io/fs, such as "src/main.go", and start at the directory that the token
// allows. A relative symbolic link is followed if its target is inside that directory; any other
// link counts as dangling.
//
// Nothing is cached or buffered. Every call sees what mounts have written before it, and a change
// is durable when its call returns. Only the token limits access: mode bits and ACLs are not checked.
//
// Errors work with errors.Is, both for fs.ErrNotExist, fs.ErrExist, fs.ErrPermission and
// fs.ErrInvalid, and for the syscall.Errno that a mount would return.
package drivefs

import (
	"context"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// closeTimeout bounds Close. A session that cannot be closed expires, and has nothing to lose.
const closeTimeout = 5 * time.Second

// Config says which drive to open.
type Config struct {
	// Servers are the addresses of the metadata servers, as HOST:PORT.
	Servers []string
	// Token is the output of `agentdrive token create`. It names the drive, a directory in
	// it, and whether the program may write.
	Token string
}

// FS is an open drive. It implements fs.StatFS and fs.ReadLinkFS. Safe for concurrent use.
type FS struct {
	ctx    context.Context
	client *fuseclient.Client
	tree   *pathfs.Tree
	closed *atomic.Bool // shared by all views
}

// Dial opens a drive. It waits for the servers until ctx ends; ctx does not affect later calls.
func Dial(ctx context.Context, c Config) (*FS, error) {
	token := strings.TrimSpace(c.Token)
	if len(c.Servers) == 0 || token == "" {
		return nil, portable(errs.E("drivefs", errs.Invalid, "set Config.Servers and Config.Token; `agentdrive token create` prints a token", nil))
	}
	claims, _, err := capability.Parse(token)
	if err != nil {
		return nil, portable(err)
	}
	client, err := fuseclient.Open(ctx, fuseclient.Config{
		Servers: c.Servers, Token: token, Mode: claims.Mode, CreatePath: claims.Mode != meta.ReadOnly,
		NoLeases: true, Dir: "(drivefs)", Cache: 64 << 20, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, interrupted(ctx, err)
	}
	tree := pathfs.New(client, pathfs.Options{FollowLinks: true, Subtree: claims.Path, InheritXattrs: true})
	return &FS{context.Background(), client, tree, new(atomic.Bool)}, nil
}

// WithContext returns a view of the same drive whose calls, and the files that it opens, fail when
// ctx ends. Without a context, a call waits for as long as the cluster is down.
func (f *FS) WithContext(ctx context.Context) *FS { return &FS{ctx, f.client, f.tree, f.closed} }

// Close closes the drive, for all of its views and open files.
func (f *FS) Close() error {
	if f.closed.Swap(true) {
		return fs.ErrClosed
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	return interrupted(ctx, f.client.Close(ctx))
}

// WriteFile stores all of content as a file, and creates its missing parent directories. The file
// appears only when it is complete, but the directories stay after a failure. A new file has its
// directory's owner and mode 0644.
//
// An old file is replaced as by a rename, and passes on its owner, mode, ACL and "user." attributes. Programs that have
// it open, and its other hard links, keep the old content. A symbolic link is itself replaced.
func (f *FS) WriteFile(name string, content io.Reader) error {
	return f.do("write", name, func(t *pathfs.Tree) error {
		p, err := t.NewPlace(f.ctx, name)
		if err == nil {
			_, err = t.WriteFile(f.ctx, p, content, pathfs.Replace)
		}
		return err
	})
}

// MkdirAll creates a directory and its missing parents, each with its parent's owner and mode 0755.
func (f *FS) MkdirAll(name string) error {
	return f.do("mkdir", name, func(t *pathfs.Tree) error {
		_, err := t.MkdirAll(f.ctx, name)
		return err
	})
}

// Rename moves a file or directory atomically, and creates the missing parent directories of to.
// It replaces a file with a file, and an empty directory with a directory.
func (f *FS) Rename(from, to string) error {
	t := f.tree.Sub()
	defer t.Release()
	err := fs.ErrInvalid
	if fs.ValidPath(from) && fs.ValidPath(to) {
		if err = t.Rename(f.ctx, from, to, pathfs.Replace); err == nil {
			return nil
		}
	}
	return &os.LinkError{Op: "rename", Old: from, New: to, Err: f.explain(err)}
}

// Remove removes a file, a symbolic link or an empty directory.
func (f *FS) Remove(name string) error {
	return f.do("remove", name, func(t *pathfs.Tree) error {
		p, a, err := t.Find(f.ctx, name)
		if err != nil {
			return err
		}
		return t.Remove(f.ctx, p, a.Mode)
	})
}

// RemoveAll removes a file, or a directory with its contents. It is not atomic, and follows no link
// in the directory. It succeeds if the path does not exist.
func (f *FS) RemoveAll(name string) error {
	return f.do("remove", name, func(t *pathfs.Tree) error {
		p, a, err := t.Find(f.ctx, name)
		if err == nil {
			err = t.RemoveAll(f.ctx, p, a)
		}
		if errs.Is(err, errs.NotExist) {
			return nil
		}
		return err
	})
}

// do checks a path, and runs one call with a tree that holds its inodes only for that long.
func (f *FS) do(op, name string, call func(*pathfs.Tree) error) error {
	if !fs.ValidPath(name) {
		return f.pathError(op, name, fs.ErrInvalid)
	}
	t := f.tree.Sub()
	defer t.Release()
	return f.pathError(op, name, call(t))
}
