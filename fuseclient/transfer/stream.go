package transfer

import (
	"context"
	"fmt"
	"io"
	"path"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// regularFile finds a file, and has s hold it.
func (d Drive) regularFile(ctx context.Context, s *pathfs.Tree, name string) (meta.Attr, error) {
	attr, err := d.Resolve(ctx, s, name)
	if err != nil {
		return attr, err
	} else if attr.IsDir() {
		return attr, errDirectory(name)
	}
	return attr, s.CheckType(ctx, name, attr, meta.ModeRegular)
}

func errDirectory(name string) error {
	return errs.E("", errs.IsDir, fmt.Sprintf("%q is a directory", name), nil).WithHint("give the path of a file")
}

// Cat writes a file to w, up to the size that it has now.
func (d Drive) Cat(ctx context.Context, name string, w io.Writer) error {
	s := d.Tree()
	defer s.Release()
	attr, err := d.regularFile(ctx, s, name)
	if err != nil {
		return err
	}
	e, _ := driveEntry(ctx, s, path.Base(name), attr) // only a link can make it fail
	e.sparse = false                                  // a stream has zeros for holes
	c := content{entry: e, from: driveFile{s, s.Open(attr.Ino), d}, progress: new(Progress)}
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
	s := d.Tree()
	defer s.Release()
	if _, err := d.regularFile(ctx, s, name); err != nil && !errs.Is(err, errs.NotExist) {
		return 0, err
	}
	s.Release() // a held file would keep its space
	p, err := s.NewPlace(ctx, d.inSession(name))
	if err != nil {
		return 0, err
	}
	input := interruptible(ctx, r)
	defer input.Close()
	file, err := s.WriteFile(ctx, p, input, pathfs.Replace)
	if err != nil {
		return 0, err
	}
	return file.Size, d.sync(ctx, "/")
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
