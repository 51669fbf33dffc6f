package archive

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"agentdrive/internal/sys"
)

// ErrDevice is the error for a device file, which would give its reader a device of the host.
var ErrDevice = errors.New("device files are not supported")

// Writer makes a tar archive with all that RestoreTar keeps.
type Writer struct {
	out        io.Writer
	tar        *tar.Writer
	firstNames map[fileID]string // of files with several names
}

type fileID struct{ device, inode uint64 }

// NewWriter starts an archive.
func NewWriter(out io.Writer) *Writer {
	return &Writer{out: out, tar: tar.NewWriter(out), firstNames: map[fileID]string{}}
}

// Close ends the archive.
func (w *Writer) Close() error { return w.tar.Close() }

// Add stores the file at path under name; of a directory, only its attributes. info is from os.Lstat.
func (w *Writer) Add(path, name string, info fs.FileInfo) (err error) {
	stat := info.Sys().(*syscall.Stat_t)
	h := &tar.Header{
		Format: tar.FormatPAX, Name: name, Mode: int64(stat.Mode &^ syscall.S_IFMT),
		ModTime: info.ModTime(), AccessTime: sys.AccessTime(stat),
	}
	if stat.Nlink > 1 && !info.IsDir() {
		id := fileID{uint64(stat.Dev), stat.Ino}
		if first, seen := w.firstNames[id]; seen {
			h.Typeflag, h.Linkname = tar.TypeLink, first
			return w.tar.WriteHeader(h)
		}
		w.firstNames[id] = name
	}
	if h.PAXRecords, err = xattrRecords(path); err != nil {
		return fmt.Errorf("extended attributes of %s: %w", path, err)
	}
	switch info.Mode().Type() {
	case 0:
		h.Size = info.Size()
		return w.addContent(path, h)
	case fs.ModeDir:
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
	case fs.ModeSymlink:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = os.Readlink(path); err != nil {
			return err
		}
	case fs.ModeNamedPipe:
		h.Typeflag = tar.TypeFifo
	case fs.ModeSocket: // tar has no type for it, but archive/tar reads the type in the mode
		h.Mode |= syscall.S_IFSOCK
	default:
		return fmt.Errorf("%s: %w", path, ErrDevice)
	}
	return w.tar.WriteHeader(h)
}

func (w *Writer) addContent(path string, h *tar.Header) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if hasHoles(f, h.Size) {
		return w.addSparse(f, h)
	}
	if err := w.tar.WriteHeader(h); err != nil {
		return err
	}
	_, err = io.Copy(w.tar, io.NewSectionReader(f, 0, h.Size+1)) // fails if the file has grown
	return err
}
