package transfer

import (
	"context"
	"fmt"
	"io"
	"path"

	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// regularFile finds a file, and has s hold it.
func (d Drive) regularFile(ctx context.Context, s *direct.Scope, name string) (meta.Attr, entry, error) {
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		return attr, entry{}, err
	}
	e, err := driveEntry(ctx, s, path.Base(name), attr)
	switch {
	case err != nil:
	case e.isDir():
		err = errDirectory(name)
	case e.kind() == meta.ModeSymlink:
		err = errLink(name, e.target)
	case e.isSpecial():
		err = errs.E("", errs.Unsupported, fmt.Sprintf("%q is a device, socket or named pipe", name), nil)
	}
	return attr, e, err
}

func errDirectory(name string) error {
	return errs.E("", errs.IsDir, fmt.Sprintf("%q is a directory", name), nil).WithHint("give the path of a file")
}

// Cat writes a file to w, up to the size that it has now.
func (d Drive) Cat(ctx context.Context, name string, w io.Writer) error {
	s := d.scope()
	defer s.Release()
	attr, e, err := d.regularFile(ctx, s, name)
	if err != nil {
		return err
	}
	e.sparse = false // a stream has zeros for holes
	c := content{entry: e, from: driveFile{s, s.Open(attr.Ino)}, progress: new(Progress)}
	err = c.copyTo(ctx, func(_ uint64, r io.Reader) error {
		_, err := io.Copy(w, r)
		return err
	})
	if err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("%q", name), err)
	}
	return nil
}

// Put stores all of r as a file, and returns its size. The file appears, or replaces an old
// one and keeps its mode, only when it is complete and durable.
func (d Drive) Put(ctx context.Context, name string, r io.Reader) (uint64, error) {
	if meansInside(name) {
		return 0, errDirectory(name)
	}
	held := d.scope()
	defer held.Release()
	owner, old, err := d.regularFile(ctx, held, name)
	held.Release() // a held file would keep its space
	isNew := errs.Is(err, errs.NotExist)
	if isNew {
		err = d.mkdirAll(ctx, path.Dir(name), 0o755)
	}
	if err != nil {
		return 0, err
	}
	dir, err := d.Resolve(ctx, held, path.Dir(name))
	if err != nil {
		return 0, err
	}
	if isNew {
		owner, old.mode = dir, 0o644
	}
	s := d.creator(owner)
	defer s.Release()
	draft, err := s.NewDraft(ctx, dir.Ino, old.perm())
	if err != nil {
		return 0, err
	}
	input := interruptible(ctx, r)
	defer input.Close()
	size, err := direct.WriteFrom(ctx, draft.File, 0, input)
	if err == nil {
		err = draft.KeepAccess(ctx, dir.Ino, path.Base(name), direct.KeepOnlyACL)
	}
	if err == nil {
		_, err = draft.Commit(ctx, dir.Ino, path.Base(name), direct.Replace)
	}
	if err != nil {
		return 0, err
	}
	return size, d.sync(ctx)
}

// interruptible returns a reader that fails when ctx ends, even while r blocks.
func interruptible(ctx context.Context, r io.Reader) io.ReadCloser {
	out, in := io.Pipe()
	go func() {
		defer context.AfterFunc(ctx, func() { in.CloseWithError(ctx.Err()) })()
		_, err := io.Copy(in, r)
		in.CloseWithError(err)
	}()
	return out
}
