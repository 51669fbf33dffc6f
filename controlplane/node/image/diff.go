package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/moby/go-archive"
)

// UnpackDiff creates the directory root, which in an overlay above the EROFS file base gives the files of full. It needs privileges.
// The files pass through a directory because only mkfs.erofs can write hard links. They can take far more space and inodes
// than full does. The parent of root must be a private directory, and nothing is written outside that parent.
func UnpackDiff(ctx context.Context, full, base, root string) error {
	r, w := io.Pipe()
	unpacked := make(chan error)
	go func() {
		err := archive.Unpack(r, filepath.Dir(root), nil)
		r.CloseWithError(err)
		unpacked <- err
	}()
	d := differ{tarWriter: newTarWriter(w, filepath.Base(root))} // Unpack ignores the attributes of "."
	err := withRoots(full, base, func(now, before *entry) error { return d.compare(ctx, now, before) })
	if err == nil {
		err = d.out.Close()
	}
	w.CloseWithError(err)
	if err := cmp.Or(<-unpacked, err); err != nil {
		return err
	}
	for _, name := range d.whiteouts {
		if _, err := os.Lstat(filepath.Join(root, name)); err != nil { // Unpack skips devices that it may not create
			return err
		}
	}
	return nil
}

// differ writes the entries that differ from those of a base.
type differ struct {
	*tarWriter
	unwritten []*entry // the current entry, and its directories as far as nothing in them has differed yet
	whiteouts []string
}

func (d *differ) compare(ctx context.Context, now, before *entry) error {
	if err := ctx.Err(); err != nil || now.isAbsent() && before == nil {
		return err
	}
	if now.isAbsent() {
		now = &entry{Header: tar.Header{Name: before.Name, Typeflag: whiteout}}
		d.whiteouts = append(d.whiteouts, now.Name)
	}
	d.unwritten = append(d.unwritten, now)
	same, err := d.same(now, before)
	for ; err == nil && !same && len(d.unwritten) > 0; d.unwritten = d.unwritten[1:] {
		d.unwritten[0].Format = tar.FormatPAX // keeps fractions of seconds
		err = d.add(d.unwritten[0])
	}
	if err == nil && now.isDir() {
		err = eachPair(now, before, func(now, before *entry) error { return d.compare(ctx, now, before) })
	}
	d.unwritten = d.unwritten[:max(len(d.unwritten)-1, 0)]
	return err
}

// same compares times in whole seconds, as Export has given them to the build. The root is always written.
func (d *differ) same(a, b *entry) (bool, error) {
	if a.Name == "." || b.isAbsent() || a.Typeflag != b.Typeflag || a.Size != b.Size || a.Linkname != b.Linkname ||
		a.Mode != b.Mode || a.Uid != b.Uid || a.Gid != b.Gid || !maps.Equal(a.PAXRecords, b.PAXRecords) ||
		!a.ModTime.Round(time.Second).Equal(b.ModTime.Round(time.Second)) {
		return false, nil
	}
	if a.Typeflag != tar.TypeReg {
		return true, nil
	}
	if a.links != b.links {
		return false, nil
	}
	return d.sameContent(a, b)
}

func (d *differ) sameContent(a, b *entry) (bool, error) {
	first, err := a.inode.root.Open(a.Name)
	if err != nil {
		return false, err
	}
	defer first.Close()
	second, err := b.inode.root.Open(b.Name)
	if err != nil {
		return false, err
	}
	defer second.Close()
	half := int64(len(d.buffer) / 2)
	for left := a.Size; left > 0; left -= half {
		n := min(left, half)
		_, firstErr := io.ReadFull(first, d.buffer[:n])
		_, secondErr := io.ReadFull(second, d.buffer[n:2*n])
		if err := errors.Join(firstErr, secondErr); err != nil || !bytes.Equal(d.buffer[:n], d.buffer[n:2*n]) {
			return false, err
		}
	}
	return true, nil
}
