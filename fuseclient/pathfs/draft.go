package pathfs

import (
	"context"
	"io"

	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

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
	return s.draftAs(ctx, s.cred, dir, perm)
}

func (s *Scope) draftAs(ctx context.Context, owner meta.Cred, dir meta.Ino, perm uint32) (*Draft, error) {
	attr, err := s.makeAs(ctx, owner, meta.Make{Parent: dir, Mode: meta.ModeRegular | meta.MakeUnnamed | perm})
	if err != nil {
		return nil, err
	}
	return &Draft{File: s.Open(attr.Ino), scope: s}, nil
}

// Commit gives the draft a name in any directory, and returns when the content and the name
// are durable. Before meta.ClusterV7, a replacement is a link and a rename: a crash between them
// leaves the old file, and the complete new one under TempPrefix.
func (d *Draft) Commit(ctx context.Context, dir meta.Ino, name string, existing Existing) (meta.Attr, error) {
	attr, err := d.commitBuffered(ctx, dir, name, existing)
	if err == nil {
		err = explain(ctx, d.Sync(ctx))
	}
	return attr, err
}

// commitBuffered is Commit, but does not wait until the name is durable.
func (d *Draft) commitBuffered(ctx context.Context, dir meta.Ino, name string, existing Existing) (meta.Attr, error) {
	if existing == Replace && d.replacesAtOnce() { // which orders the name after the content
		return d.replace(ctx, placeIn(dir, name), meta.Condition{})
	}
	if err := d.Sync(ctx); err != nil {
		return meta.Attr{}, explain(ctx, err)
	}
	attr, err := d.link(ctx, dir, name)
	if existing == Replace && errs.Is(err, errs.Exist) {
		err = d.Stage(ctx, dir, func(temp string) (err error) {
			op := renaming(dir, temp, placeIn(dir, name), Replace)
			op.Cred = d.scope.cred
			attr, err = d.scope.attrs(ctx, op)
			return err
		})
	}
	return attr, err
}

// replacesAtOnce reports whether the servers accept replace.
func (d *Draft) replacesAtOnce() bool {
	c := d.scope.client
	return c.Mode() == meta.ReadWrite && c.ClusterVersion() >= meta.GateDrafts
}

// replace gives the draft a name, whether or not that is taken, in one step.
func (d *Draft) replace(ctx context.Context, p Place, condition meta.Condition) (meta.Attr, error) {
	return d.scope.entry(ctx, &meta.Link{Cred: d.scope.cred, Ino: d.Ino(), Parent: p.Dir.Ino, Name: p.Name, Replace: true, If: condition})
}

func (d *Draft) link(ctx context.Context, dir meta.Ino, name string) (meta.Attr, error) {
	return d.scope.entry(ctx, &meta.Link{Cred: d.scope.cred, Ino: d.Ino(), Parent: dir, Name: name})
}

// Stage gives a draft a temporary name in dir, for rename to move. If that fails, the draft is deleted.
// It does not sync the draft.
func (d *Draft) Stage(ctx context.Context, dir meta.Ino, rename func(temp string) error) error {
	temp := TempName()
	return d.scope.tree().staged(ctx, placeIn(dir, temp), func() error {
		if _, err := d.link(ctx, dir, temp); err != nil {
			return err
		}
		return rename(temp)
	})
}
