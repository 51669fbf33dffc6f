package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/erofs/go-erofs"
)

// Export writes the files of a stored image to w as a tar archive.
func Export(ctx context.Context, file string, w io.Writer) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	root, err := erofs.Open(f)
	if err != nil {
		return err
	}
	out, linked, buffer := tar.NewWriter(w), map[int64]string{}, make([]byte, 256<<10)
	err = fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		stat := info.Sys().(*erofs.Stat)
		h := &tar.Header{
			Name: name, Mode: int64(stat.Mode.Perm()), Uid: int(stat.UID), Gid: int(stat.GID),
			ModTime: info.ModTime(), PAXRecords: map[string]string{},
		}
		for flag, bit := range map[fs.FileMode]int64{fs.ModeSetuid: 0o4000, fs.ModeSetgid: 0o2000, fs.ModeSticky: 0o1000} {
			if stat.Mode&flag != 0 {
				h.Mode |= bit
			}
		}
		for key, value := range stat.Xattrs {
			h.PAXRecords[xattrPrefix+key] = value
		}
		switch kind := stat.Mode.Type(); {
		case kind == fs.ModeDir:
			h.Typeflag = tar.TypeDir
		case kind == fs.ModeNamedPipe:
			h.Typeflag = tar.TypeFifo
		case kind == fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			if h.Linkname, err = fs.ReadLink(root, name); err != nil {
				return err
			}
		case kind != 0:
			return nil // a socket or device
		case linked[stat.Ino] != "":
			h.Typeflag, h.Linkname = tar.TypeLink, linked[stat.Ino]
		default:
			h.Typeflag, h.Size, linked[stat.Ino] = tar.TypeReg, stat.Size, name
		}
		if err := out.WriteHeader(h); err != nil || h.Size == 0 {
			return err
		}
		content, err := root.Open(name)
		if err != nil {
			return err
		}
		defer content.Close()
		_, err = io.CopyBuffer(out, content, buffer)
		return err
	})
	return errors.Join(err, out.Close())
}
