package layer

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// maxPath bounds the open directories, and the memory for each hard link.
const maxPath = 2 * unix.PathMax

type writer struct {
	out       *gob.Encoder
	firstID   uint32
	firstName map[uint64]string // by inode, of files with several names
	buffer    []byte
}

// Write saves a directory that nothing changes meanwhile. firstID is the host's id for the sandbox's root.
// With 0 the sandbox has all of the host's ids.
func Write(ctx context.Context, out io.Writer, dir string, firstID uint32) error {
	w := writer{gob.NewEncoder(out), firstID, map[uint64]string{}, make([]byte, 256<<10)}
	return w.add(ctx, dir+"/.", ".")
}

// add saves file, whose path in the layer is name.
func (w *writer) add(ctx context.Context, file, name string) (err error) {
	if len(name) > maxPath {
		return errs.E("", errs.Invalid, fmt.Sprintf("a path that starts with %.80q has more than %d bytes; remove it", "/"+name, maxPath), nil)
	}
	var stat unix.Stat_t
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := unix.Lstat(file, &stat); err != nil {
		return err
	}
	kind := stat.Mode & unix.S_IFMT
	if first, seen := w.firstName[stat.Ino]; seen {
		return w.out.Encode(entry{Name: path.Base(name), LinkTo: first})
	} else if stat.Nlink > 1 && kind != unix.S_IFDIR {
		w.firstName[stat.Ino] = name
	}
	e := entry{Name: path.Base(name), Mode: stat.Mode, UID: stat.Uid, GID: stat.Gid, Size: stat.Size, Device: stat.Rdev, Atime: stat.Atim, Mtime: stat.Mtim}
	if e.Xattrs, err = w.xattrs(file); err == nil && kind == unix.S_IFLNK {
		e.Target, err = os.Readlink(file)
	}
	if err != nil {
		return fmt.Errorf("/%s: %w", name, err)
	}
	if w.firstID != 0 {
		e.mapIDs(node.IDsFrom(w.firstID).ToSandbox) // whiteouts belong to the host's root, and their owner does not matter
	}
	if err := w.out.Encode(e); err != nil || kind != unix.S_IFDIR && kind != unix.S_IFREG {
		return err
	}
	f, err := openNoFollow(file)
	if err != nil {
		return err
	}
	defer f.Close()
	if kind == unix.S_IFREG {
		return w.addContent(f)
	}
	children, err := f.Readdirnames(0)
	for i := 0; i < len(children) && err == nil; i++ {
		err = w.add(ctx, in(f, children[i]), path.Join(name, children[i]))
	}
	if err != nil {
		return err
	}
	return w.out.Encode(entry{})
}

func (w *writer) xattrs(file string) (map[string][]byte, error) {
	n, err := unix.Llistxattr(file, w.buffer)
	if err != nil || n == 0 {
		return nil, err
	}
	all := map[string][]byte{}
	for name := range strings.SplitSeq(string(w.buffer[:n-1]), "\x00") {
		if n, err = unix.Lgetxattr(file, name, w.buffer); err != nil {
			return nil, err
		}
		all[name] = bytes.Clone(w.buffer[:n])
	}
	return all, nil
}

func (w *writer) addContent(f *os.File) error {
	for end := int64(0); ; {
		at, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return w.out.Encode(piece{})
		} else if err != nil {
			return err
		}
		if end, err = f.Seek(at, unix.SEEK_HOLE); err != nil {
			return err
		}
		for at < end {
			n, err := f.ReadAt(w.buffer[:min(end-at, int64(len(w.buffer)))], at)
			if err != nil {
				return err
			}
			if err := w.out.Encode(piece{at, w.buffer[:n]}); err != nil {
				return err
			}
			at += int64(n)
		}
	}
}
