package image

import (
	"archive/tar"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"

	"github.com/erofs/go-erofs"
)

// entry is a file of any type in an EROFS image.
type entry struct {
	tar.Header
	inode inode
	links int
}

type inode struct {
	root   fs.FS
	number int64
}

func withRoots(upperFile, lowerFile string, use func(upper, lower *entry) error) error {
	return withRoot(upperFile, func(upper *entry) error {
		return withRoot(lowerFile, func(lower *entry) error { return use(upper, lower) })
	})
}

// withRoot calls use with the root directory of an EROFS file, or with nil if file is "".
func withRoot(file string, use func(*entry) error) error {
	if file == "" {
		return use(nil)
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	root, err := erofs.Open(f)
	if err != nil {
		return err
	}
	info, err := fs.Stat(root, ".")
	if err != nil {
		return err
	}
	top, err := newEntry(root, ".", info)
	if err != nil {
		return err
	}
	return use(top)
}

// whiteout is the type of an entry that hides the base's file of its name: a character device 0:0, as in overlayfs.
// Other devices and sockets get this type too, because a sandbox cannot use those of its image.
const whiteout = tar.TypeChar

func newEntry(root fs.FS, name string, info fs.FileInfo) (_ *entry, err error) {
	stat := info.Sys().(*erofs.Stat)
	h := tar.Header{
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
	switch stat.Mode.Type() {
	case 0:
		h.Typeflag, h.Size = tar.TypeReg, stat.Size
	case fs.ModeDir:
		h.Typeflag = tar.TypeDir
	case fs.ModeNamedPipe:
		h.Typeflag = tar.TypeFifo
	case fs.ModeSymlink:
		h.Typeflag = tar.TypeSymlink
		h.Linkname, err = fs.ReadLink(root, name)
	default:
		h.Typeflag = whiteout
	}
	return &entry{h, inode{root, stat.Ino}, stat.Nlink}, err
}

func (e *entry) isDir() bool { return e != nil && e.Typeflag == tar.TypeDir }

func (e *entry) isAbsent() bool { return e == nil || e.Typeflag == whiteout }

// children returns the entries of a directory by name, and none for any other entry.
func (e *entry) children() (map[string]*entry, error) {
	if !e.isDir() {
		return nil, nil
	}
	list, err := fs.ReadDir(e.inode.root, e.Name)
	children := make(map[string]*entry, len(list))
	for _, child := range list {
		info, err := child.Info()
		if err == nil {
			children[child.Name()], err = newEntry(e.inode.root, path.Join(e.Name, child.Name()), info)
		}
		if err != nil {
			return nil, err
		}
	}
	return children, err
}

// eachPair visits the children of two entries by name. A child that one side lacks is nil there.
func eachPair(upper, lower *entry, visit func(upper, lower *entry) error) error {
	above, upperErr := upper.children()
	below, lowerErr := lower.children()
	if err := errors.Join(upperErr, lowerErr); err != nil {
		return err
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(above)), maps.Keys(below))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if err := visit(above[name], below[name]); err != nil {
			return err
		}
	}
	return nil
}

// tarWriter writes entries with their content and hard links.
type tarWriter struct {
	out       *tar.Writer
	dir       string // the name of the root in the archive
	firstName map[inode]string
	buffer    []byte
}

func newTarWriter(w io.Writer, dir string) *tarWriter {
	return &tarWriter{tar.NewWriter(w), dir, map[inode]string{}, make([]byte, 256<<10)}
}

func (w *tarWriter) add(e *entry) error {
	h := e.Header
	h.Name = path.Join(w.dir, h.Name)
	if first, linked := w.firstName[e.inode]; linked {
		h.Typeflag, h.Linkname, h.Size = tar.TypeLink, first, 0
	} else if h.Typeflag == tar.TypeReg {
		w.firstName[e.inode] = h.Name
	}
	if err := w.out.WriteHeader(&h); err != nil || h.Size == 0 {
		return err
	}
	content, err := e.inode.root.Open(e.Name)
	if err != nil {
		return err
	}
	defer content.Close()
	_, err = io.CopyBuffer(w.out, content, w.buffer)
	return err
}
