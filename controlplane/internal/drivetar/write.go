// Package drivetar turns a directory of a drive into a tar stream, and back. It keeps modes,
// modification times, symbolic links and hard links, but not owners. It follows no symbolic link.
package drivetar

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A batch of small files is held in memory, so that the servers get their requests side by side.
const (
	smallFile    = 256 << 10
	batchEntries = 1024
	batchBytes   = 8 << 20
	workers      = 64
)

// Write sends the contents of dir, each directory before its entries. It leaves out sockets and devices.
// The last entry is "./", by which a reader can tell a complete stream even if its tar library cannot.
func Write(ctx context.Context, t *pathfs.Tree, dir meta.Attr, to io.Writer) error {
	w := &writer{tree: t.Sub(), out: tar.NewWriter(to), linked: map[meta.Ino]string{}}
	defer w.tree.Release()
	if err := w.addDir(ctx, dir, ""); err != nil {
		return err
	}
	w.batch = append(w.batch, &outgoing{header: headerOf("./", tar.TypeDir, dir)})
	if err := w.flush(ctx); err != nil {
		return err
	}
	return w.out.Close()
}

type writer struct {
	tree   *pathfs.Tree // holds the files of the batch
	out    *tar.Writer
	linked map[meta.Ino]string // the first name of each file that has several
	batch  []*outgoing
	bytes  int64
}

type outgoing struct {
	header *tar.Header
	ino    meta.Ino
	data   []byte // of a small file
}

func headerOf(name string, kind byte, a meta.Attr) *tar.Header {
	return &tar.Header{Name: name, Typeflag: kind, Mode: int64(a.Mode & meta.ModePerm), ModTime: time.Unix(0, a.Mtime), Format: tar.FormatPAX}
}

func (w *writer) addDir(ctx context.Context, dir meta.Attr, prefix string) error {
	if len(prefix) > meta.MaxPath {
		return errs.Invalidf("the path %.300q has more than %d bytes; download a directory further down", prefix, meta.MaxPath)
	}
	for e, err := range w.tree.Entries(ctx, dir.Ino) {
		if err != nil {
			return err
		}
		a, err := w.tree.Lookup(ctx, dir.Ino, e.Name)
		if errs.Is(err, errs.NotExist) { // removed since the listing
			continue
		} else if err != nil {
			return err
		}
		if err := w.add(ctx, prefix+e.Name, a); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) add(ctx context.Context, name string, a meta.Attr) (err error) {
	h := headerOf(name, tar.TypeReg, a)
	switch first := w.linked[a.Ino]; {
	case a.IsDir():
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
	case pathfs.IsLink(a):
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = w.tree.Readlink(ctx, a.Ino); err != nil {
			return err
		}
	case a.Mode&meta.ModeType == meta.ModeFIFO:
		h.Typeflag = tar.TypeFifo
	case !a.IsRegular():
		return nil
	case first != "":
		h.Typeflag, h.Linkname = tar.TypeLink, first
	default:
		h.Size = int64(a.Size)
		if a.Nlink > 1 {
			w.linked[a.Ino] = name
		}
	}
	w.batch = append(w.batch, &outgoing{header: h, ino: a.Ino})
	w.bytes += min(h.Size, smallFile)
	if len(w.batch) >= batchEntries || w.bytes >= batchBytes {
		err = w.flush(ctx)
	}
	if err == nil && a.IsDir() {
		err = w.addDir(ctx, a, h.Name) // the parent's listing holds the directory
	}
	return err
}

func (w *writer) flush(ctx context.Context) error {
	defer w.tree.Release()
	var reads errgroup.Group
	reads.SetLimit(workers)
	for _, e := range w.batch {
		if size := e.header.Size; size > 0 && size <= smallFile {
			reads.Go(func() error {
				e.data = make([]byte, size)
				n, err := w.tree.Open(e.ino).Read(ctx, e.data, 0)
				if err == nil && n < len(e.data) {
					return shrunk(e.header)
				}
				return err
			})
		}
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for _, e := range w.batch {
		if err := w.send(ctx, e); err != nil {
			return err
		}
	}
	w.batch, w.bytes = nil, 0
	return nil
}

func (w *writer) send(ctx context.Context, e *outgoing) error {
	if err := w.out.WriteHeader(e.header); err != nil {
		return err
	}
	if e.header.Size <= smallFile {
		_, err := w.out.Write(e.data)
		return err
	}
	r := pathfs.NewReader(ctx, w.tree.Open(e.ino), 0, uint64(e.header.Size))
	defer r.Close()
	_, err := io.Copy(w.out, r)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return shrunk(e.header)
	}
	return err
}

func shrunk(h *tar.Header) error {
	return errs.E("", errs.Busy, fmt.Sprintf("%.300q changed during the download", h.Name), nil).WithHint("stop its writers, or download a fork")
}
