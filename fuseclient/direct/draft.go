package direct

import (
	"context"
	"crypto/rand"
	"io"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// TempPrefix starts the name that a file has just before it replaces another.
const TempPrefix = ".agentdrive-tmp-"

// cleanupTimeout bounds the removal of a temporary name after a failure.
const cleanupTimeout = 5 * time.Second

// WriteFrom writes all of r to f from off on, and returns the number of bytes.
// The session's MaxDirty bounds the memory. Errors of r are returned as they are.
func WriteFrom(ctx context.Context, f *fuseclient.File, off uint64, r io.Reader) (total uint64, err error) {
	buf := buffers.Get().(*[pieceSize]byte)
	defer buffers.Put(buf)
	for ctx.Err() == nil {
		// io.ReadFull would not tell the end of r from an io.ErrUnexpectedEOF of r itself.
		filled := 0
		for n := 0; filled < pieceSize && err == nil; filled += n {
			n, err = r.Read(buf[filled:])
		}
		if err != nil && err != io.EOF {
			return total, err
		}
		if err := f.Write(ctx, buf[:filled], off+total); err != nil {
			return total, explain(ctx, err)
		}
		total += uint64(filled)
		if err == io.EOF {
			return total, nil
		}
	}
	return total, ended(ctx)
}

// Draft is a file without a name. Unless it is committed, the servers delete it when
// its scope is released or its session ends.
type Draft struct {
	*fuseclient.File
	scope *Scope
}

// NewDraft creates a draft that inherits the group and default ACL of dir.
func (s *Scope) NewDraft(ctx context.Context, dir meta.Ino, perm uint32) (*Draft, error) {
	attr, err := s.Make(ctx, meta.Make{Parent: dir, Mode: meta.ModeRegular | meta.MakeUnnamed | perm})
	if err != nil {
		return nil, err
	}
	return &Draft{File: s.Open(attr.Ino), scope: s}, nil
}

// Existing says what Commit does if the name is taken.
type Existing bool

// The choices.
const (
	Exclusive Existing = false // fail with errs.Exist
	Replace   Existing = true  // replace it atomically; errs.IsDir for a directory
)

// Commit gives the draft a name in any directory, and returns when the content and the name
// are durable. A replacement is a link and a rename: a crash between them leaves the old
// file, and the complete new one under TempPrefix.
func (d *Draft) Commit(ctx context.Context, dir meta.Ino, name string, existing Existing) (meta.Attr, error) {
	if err := d.Sync(ctx); err != nil {
		return meta.Attr{}, explain(ctx, err)
	}
	s := d.scope
	attr, err := s.entry(ctx, &meta.Link{Cred: s.cred, Ino: d.Ino(), Parent: dir, Name: name})
	if existing == Replace && errs.Is(err, errs.Exist) {
		attr, err = d.replace(ctx, dir, name)
	}
	if err == nil {
		err = explain(ctx, d.Sync(ctx))
	}
	return attr, err
}

func (d *Draft) replace(ctx context.Context, dir meta.Ino, name string) (attr meta.Attr, _ error) {
	err := d.Stage(ctx, dir, func(temp string) error {
		moved, err := Call[*meta.AttrResult](ctx, d.scope, &meta.Rename{Cred: d.scope.cred, OldParent: dir, OldName: temp, NewParent: dir, NewName: name})
		if err == nil {
			attr = moved.Attr
		}
		return err
	})
	return attr, err
}

// Stage gives a draft a temporary name in dir, for rename to move. If that fails, the draft is deleted.
// It does not sync the draft.
func (d *Draft) Stage(ctx context.Context, dir meta.Ino, rename func(temp string) error) error {
	s, temp := d.scope, TempPrefix+rand.Text()
	if s.client.Mode() != meta.ReadWrite { // the temporary name could not be removed
		return errs.E("", errs.Permission, "an append-only token cannot replace a file", nil)
	}
	err := s.Do(ctx, &meta.Link{Cred: s.cred, Ino: d.Ino(), Parent: dir, Name: temp})
	if err == nil {
		err = rename(temp)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		_ = s.Do(ctx, &meta.Unlink{Cred: s.cred, Parent: dir, Name: temp}) // the first error is the cause
	}
	return err
}
