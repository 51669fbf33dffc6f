package drivefs

import (
	"io"
	"io/fs"
	"path"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

// Stat describes a file. The size of a directory is its number of entries.
func (f *FS) Stat(name string) (info fs.FileInfo, err error) {
	err = f.do("stat", name, func(t *pathfs.Tree) error {
		a, err := t.Resolve(f.ctx, name)
		if err == nil {
			info = fileInfo{path.Base(name), a}
		}
		return err
	})
	return info, err
}

// Lstat is Stat, but describes a symbolic link instead of its target.
func (f *FS) Lstat(name string) (info fs.FileInfo, err error) {
	if name == "." {
		return f.Stat(name)
	}
	err = f.do("lstat", name, func(t *pathfs.Tree) error {
		p, a, err := t.Find(f.ctx, name)
		if err == nil {
			info = fileInfo{p.Name, a}
		}
		return err
	})
	return info, err
}

// ReadLink returns the target of a symbolic link.
func (f *FS) ReadLink(name string) (target string, err error) {
	err = f.do("readlink", name, func(t *pathfs.Tree) error {
		_, a, err := t.Find(f.ctx, name)
		if err == nil {
			target, err = t.Readlink(f.ctx, a.Ino)
		}
		return err
	})
	return target, err
}

// Open opens a file or directory for reading. A regular file also implements io.Seeker and io.ReaderAt.
// It is read up to the size that it had when it was opened, even if it is replaced or removed meanwhile.
// Only ReadAt may be called concurrently.
func (f *FS) Open(name string) (opened fs.File, err error) {
	err = f.do("open", name, func(*pathfs.Tree) error {
		held := f.tree.Sub()
		a, err := held.Resolve(f.ctx, name)
		if err != nil {
			held.Release()
			return err
		}
		h := &handle{drive: f, held: held, path: name, attr: a}
		switch opened = h; {
		case a.IsDir():
			opened = &directory{handle: h}
		case a.IsRegular():
			r := &regular{handle: h, data: held.Open(a.Ino)}
			r.position = io.NewSectionReader(r, 0, int64(a.Size))
			opened = r
		}
		return nil
	})
	return opened, err
}

// handle is an open file of any type.
type handle struct {
	drive  *FS
	held   *pathfs.Tree // keeps the inode
	path   string
	attr   meta.Attr // when it was opened
	closed bool
}

// do runs a call unless the file is closed.
func (h *handle) do(op string, call func() error) error {
	if h.closed {
		return h.drive.pathError(op, h.path, fs.ErrClosed)
	}
	return h.drive.pathError(op, h.path, call())
}

func (h *handle) Stat() (fs.FileInfo, error) { return fileInfo{path.Base(h.path), h.attr}, nil }

// Read fails, because only a regular file has content.
func (h *handle) Read([]byte) (int, error) {
	return 0, h.do("read", func() error { return h.held.CheckType(h.drive.ctx, h.path, h.attr, meta.ModeRegular) })
}

func (h *handle) Close() error {
	return h.do("close", func() error {
		h.closed = true
		h.held.Release()
		return nil
	})
}

// regular is an open regular file.
type regular struct {
	*handle
	data     *fuseclient.File
	position *io.SectionReader // only keeps the offset of the next Read
	ahead    *pathfs.Reader    // reads ahead from that offset; nil before the first Read and after Seek
}

func (r *regular) Read(p []byte) (n int, err error) {
	err = r.do("read", func() (err error) {
		if r.ahead == nil {
			off, _ := r.position.Seek(0, io.SeekCurrent) // cannot fail
			r.ahead = pathfs.NewReader(r.drive.ctx, r.data, uint64(off), uint64(max(0, r.position.Size()-off)))
		}
		n, err = r.ahead.Read(p)
		_, _ = r.position.Seek(int64(n), io.SeekCurrent)
		return err
	})
	return n, err
}

func (r *regular) ReadAt(p []byte, off int64) (n int, err error) {
	err = r.do("read", func() (err error) {
		if off < 0 {
			return fs.ErrInvalid
		}
		part := p[:min(int64(len(p)), max(0, r.position.Size()-off))]
		reader := pathfs.NewReader(r.drive.ctx, r.data, uint64(off), uint64(len(part)))
		defer reader.Close()
		if n, err = io.ReadFull(reader, part); err == nil && n < len(p) {
			return io.EOF
		}
		return err
	})
	return n, err
}

func (r *regular) Seek(offset int64, whence int) (int64, error) {
	r.stopReadingAhead()
	return r.position.Seek(offset, whence)
}

func (r *regular) Close() error {
	r.stopReadingAhead()
	return r.handle.Close()
}

func (r *regular) stopReadingAhead() {
	if r.ahead != nil {
		r.ahead.Close()
		r.ahead = nil
	}
}

// directory is an open directory.
type directory struct {
	*handle
	listed bool
	unread []fs.DirEntry
}

// ReadDir implements fs.ReadDirFile. The first call fetches all entries.
func (d *directory) ReadDir(n int) ([]fs.DirEntry, error) {
	if err := d.do("readdir", d.list); err != nil {
		return nil, err
	} else if n > 0 && len(d.unread) == 0 {
		return nil, io.EOF
	} else if n <= 0 || n > len(d.unread) {
		n = len(d.unread)
	}
	entries := d.unread[:n:n]
	d.unread = d.unread[n:]
	return entries, nil
}

func (d *directory) list() error {
	if d.listed {
		return nil
	}
	var all []fs.DirEntry
	for e, err := range d.held.Entries(d.drive.ctx, d.attr.Ino) {
		if err != nil {
			return err
		}
		all = append(all, fs.FileInfoToDirEntry(fileInfo{e.Name, e.Attr}))
	}
	d.listed, d.unread = true, all
	return nil
}

type fileInfo struct {
	name string
	attr meta.Attr
}

func (i fileInfo) Name() string       { return i.name }
func (i fileInfo) Size() int64        { return int64(i.attr.Size) }
func (i fileInfo) ModTime() time.Time { return time.Unix(0, i.attr.Mtime) }
func (i fileInfo) IsDir() bool        { return i.attr.IsDir() }
func (i fileInfo) Sys() any           { return nil }

// modeBits translates each type of file, and each permission bit above 0777.
var modeBits = map[uint32]fs.FileMode{
	meta.ModeDir: fs.ModeDir, meta.ModeSymlink: fs.ModeSymlink, meta.ModeFIFO: fs.ModeNamedPipe, meta.ModeSocket: fs.ModeSocket,
	meta.ModeBlock: fs.ModeDevice, meta.ModeChar: fs.ModeDevice | fs.ModeCharDevice,
	meta.ModeSetuid: fs.ModeSetuid, meta.ModeSetgid: fs.ModeSetgid, meta.ModeSticky: fs.ModeSticky,
}

func (i fileInfo) Mode() fs.FileMode {
	mode := fs.FileMode(i.attr.Mode) & fs.ModePerm
	for _, mask := range []uint32{meta.ModeType, meta.ModeSetuid, meta.ModeSetgid, meta.ModeSticky} {
		mode |= modeBits[i.attr.Mode&mask]
	}
	return mode
}
