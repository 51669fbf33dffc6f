package layer

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
)

type restorer struct {
	in      *gob.Decoder
	root    *os.Root
	firstID uint32
	buffer  []byte
}

// Restore fills an empty directory with what Write has saved.
func Restore(ctx context.Context, in io.Reader, dir string, firstID uint32) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	r := restorer{in: gob.NewDecoder(in), root: root, firstID: firstID}
	var top entry
	if err := r.in.Decode(&top); err != nil {
		return err
	}
	if err := r.fillDirectory(ctx, dir, "."); err != nil {
		return err
	}
	return r.setAttributes(dir, top)
}

func (r *restorer) fillDirectory(ctx context.Context, file, name string) error {
	dir, err := openNoFollow(file)
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		var e entry
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := r.in.Decode(&e); err != nil || e.Name == "" {
			return err
		}
		if e.Name != path.Base(e.Name) {
			return fmt.Errorf("invalid file name %q", e.Name)
		}
		if err := r.create(ctx, in(dir, e.Name), path.Join(name, e.Name), e); err != nil {
			return err
		}
	}
}

// create fails if the file exists, so it never writes through a link.
func (r *restorer) create(ctx context.Context, file, name string, e entry) (err error) {
	if e.LinkTo != "" {
		return r.root.Link(e.LinkTo, name)
	}
	switch e.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		if err = unix.Mkdir(file, 0o700); err == nil {
			if err := r.fillDirectory(ctx, file, name); err != nil {
				return err
			}
		}
	case unix.S_IFREG:
		err = r.createFile(file, e.Size)
	case unix.S_IFLNK:
		err = unix.Symlink(e.Target, file)
	default:
		err = unix.Mknod(file, e.Mode, int(e.Device))
	}
	if err == nil {
		err = r.setAttributes(file, e)
	}
	if err != nil {
		return fmt.Errorf("restore /%s: %w", name, err)
	}
	return nil
}

func (r *restorer) createFile(file string, size int64) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	for err == nil {
		p := piece{Data: r.buffer[:0]}
		if err = r.in.Decode(&p); err != nil || len(p.Data) == 0 {
			break
		}
		r.buffer = p.Data
		_, err = f.WriteAt(p.Data, p.Offset)
	}
	if err == nil {
		err = f.Truncate(size)
	}
	return errors.Join(err, f.Close())
}

// setAttributes sets the owner first, because that clears set-id bits and capabilities.
func (r *restorer) setAttributes(file string, e entry) error {
	if r.firstID != 0 {
		e.mapIDs(node.IDsFrom(r.firstID).ToHost)
	}
	err := unix.Lchown(file, int(e.UID), int(e.GID))
	if err == nil && e.Mode&unix.S_IFMT != unix.S_IFLNK {
		err = unix.Chmod(file, e.Mode&^unix.S_IFMT)
	}
	for name, value := range e.Xattrs {
		if err == nil && name != "security.selinux" { // the label of the pod that wrote it, which no other may read
			err = unix.Lsetxattr(file, name, value, 0)
		}
	}
	if err != nil {
		return err
	}
	return unix.UtimesNanoAt(unix.AT_FDCWD, file, []unix.Timespec{e.Atime, e.Mtime}, unix.AT_SYMLINK_NOFOLLOW)
}

// CopyEmpty creates the directory to, with the attributes of the directory from and none of its files.
func CopyEmpty(from, to string) error {
	var stat unix.Stat_t
	if err := unix.Stat(from, &stat); err != nil {
		return &os.PathError{Op: "stat", Path: from, Err: err}
	}
	xattrs, err := (&writer{buffer: make([]byte, maxXattrBytes)}).xattrs(from + "/.")
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	return new(restorer).setAttributes(to, entry{Mode: stat.Mode, UID: stat.Uid, GID: stat.Gid, Atime: stat.Atim, Mtime: stat.Mtim, Xattrs: xattrs})
}

// maxXattrBytes is Linux's limit for a value, and for a list of names.
const maxXattrBytes = 64 << 10
