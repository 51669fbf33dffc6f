package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/erofs/go-erofs"
	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// writer turns the stream of a tar archive into an EROFS file. Entries may come
// in any order; a hard link may come before what it names.
type writer struct {
	fs       *erofs.Writer
	links    []*tar.Header
	symlinks map[string]tar.Header // by name
}

// blockSize is the page size: before Linux 6.4, the kernel mounts no other.
var blockSize = os.Getpagesize()

// writeErofs writes the tree of a flattened tar stream to a new file at name.
func writeErofs(ctx context.Context, name, tmpDir string, in io.Reader) error {
	out, err := os.OpenFile(name, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return errs.E("image.write", errs.IO, "", err)
	}
	defer out.Close()
	w := writer{fs: erofs.Create(out, erofs.WithTempDir(tmpDir), erofs.WithBlockSize(blockSize)), symlinks: map[string]tar.Header{}}
	stream := tar.NewReader(in)
	for {
		h, err := stream.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		if err == nil {
			err = w.add(h, stream)
		}
		if err != nil {
			return errs.E("image.write", errs.Invalid, "", errors.Join(err, w.fs.Close()))
		}
	}
	// The archive may end well although its maker failed: the rest tells.
	if _, err := io.Copy(io.Discard, in); err != nil {
		return errs.E("image.write", errs.Invalid, "", errors.Join(err, w.fs.Close()))
	}
	for _, h := range w.links {
		if err := w.link(h); err != nil {
			return errs.E("image.write", errs.Invalid, "", errors.Join(err, w.fs.Close()))
		}
	}
	if err := w.fs.Close(); err != nil {
		return errs.E("image.write", errs.IO, "", err)
	}
	return nil
}

// WriteEmpty writes an image without files.
func WriteEmpty(ctx context.Context, name string) error {
	return writeErofs(ctx, name, path.Dir(name), strings.NewReader(""))
}

// inside makes a name of the archive absolute; ".." cannot leave the root.
func inside(name string) string { return path.Clean("/" + name) }

func (w *writer) add(h *tar.Header, content io.Reader) error {
	name := inside(h.Name)
	var err error
	switch h.Typeflag {
	case tar.TypeReg:
		return w.file(name, h, content)
	case tar.TypeLink:
		w.links = append(w.links, h)
		return nil
	case tar.TypeDir:
		if _, missing := w.fs.Stat(name); missing != nil || name == "/" {
			err = w.fs.Mkdir(name, fs.FileMode(h.Mode).Perm())
		}
	case tar.TypeSymlink:
		w.symlinks[name] = *h
		err = w.fs.Symlink(h.Linkname, name)
	case tar.TypeFifo:
		err = w.fs.Mknod(name, unix.S_IFIFO|uint16(h.Mode&0o7777), 0)
	default:
		return nil // devices: a sandbox gets its own, and may not make others
	}
	if err != nil {
		return err
	}
	return w.attributes(name, h)
}

func (w *writer) file(name string, h *tar.Header, content io.Reader) error {
	f, err := w.fs.Create(name)
	if err != nil {
		return err
	}
	if _, err := io.Copy(f, content); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := f.Close(); err != nil {
		return err
	}
	return w.attributes(name, h)
}

// link writes a hard link as a copy: the library has no links, and files of a
// sandbox get an inode of their own anyway once they change.
func (w *writer) link(h *tar.Header) error {
	if symlink, ok := w.symlinks[inside(h.Linkname)]; ok {
		symlink.Name = h.Name
		return w.add(&symlink, nil)
	}
	target, err := w.fs.Open(inside(h.Linkname))
	if err != nil {
		return err
	}
	defer target.Close()
	return w.file(inside(h.Name), h, target)
}

// xattrPrefix marks extended attributes among the records of an archive.
const xattrPrefix = "SCHILY.xattr."

func (w *writer) attributes(name string, h *tar.Header) error {
	if h.Typeflag != tar.TypeSymlink {
		if err := w.fs.Chmod(name, h.FileInfo().Mode()); err != nil {
			return err
		}
	}
	if err := w.fs.Chown(name, h.Uid, h.Gid); err != nil {
		return err
	}
	for key, value := range h.PAXRecords {
		// trusted.* would speak to the overlay above.
		if attr, ok := strings.CutPrefix(key, xattrPrefix); ok && !strings.HasPrefix(attr, "trusted.") {
			if err := w.fs.Setxattr(name, attr, value); err != nil {
				return err
			}
		}
	}
	return w.fs.Chtimes(name, h.ModTime, h.ModTime)
}
