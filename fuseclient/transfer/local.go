package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
	"agentdrive/metaserver/meta"
)

// Local is this host's Filesystem. It follows symbolic links only in the paths of a Job.
type Local struct{}

// localError gives a system call's error its kind, and drops the unquoted path.
func localError(err error) error {
	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok || errs.KindOf(err) != errs.Other {
		return err
	}
	for _, kind := range []errs.Kind{errs.NotExist, errs.NotDir, errs.Access, errs.Permission, errs.NoSpace, errs.Quota, errs.ReadOnly} {
		if e := errs.E("", kind, "", errno); errs.Errno(e) == errno {
			return e
		}
	}
	return errno
}

func pathError(name string, err error) error {
	if err == nil {
		return nil
	}
	return errs.E("", errs.Other, fmt.Sprintf("%q", name), localError(err))
}

func (Local) locate(_ context.Context, name string) (string, entry, error) {
	info, err := os.Stat(name)
	if err != nil {
		return "", entry{}, pathError(name, err)
	}
	e := localEntry(info)
	real, err := filepath.EvalSymlinks(name)
	if err != nil || e.isSpecial() { // such as /dev/stdout
		return "", e, errs.E("", errs.Unsupported, fmt.Sprintf("%q is not a regular file or directory", name), nil)
	}
	return real, e, nil
}

func (Local) openDir(_ context.Context, name string) (directory, error) {
	d, err := newLocalDir(os.OpenRoot(name))
	return d, pathError(name, err)
}

// mkdirAll is os.MkdirAll, and syncs the parent of each new directory.
func (l Local) mkdirAll(ctx context.Context, name string, perm uint32) error {
	parent := filepath.Dir(filepath.Clean(name))
	if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) || parent == name {
		return pathError(name, err)
	}
	if err := l.mkdirAll(ctx, parent, 0o755); err != nil {
		return err
	}
	if err := os.MkdirAll(name, fs.FileMode(perm).Perm()); err != nil {
		return pathError(name, err)
	}
	f, err := os.Open(parent)
	if err == nil {
		err = errors.Join(syncFile(f), f.Close())
	}
	return pathError(parent, err)
}

func (Local) sessionLost(context.Context, error) bool { return false }
func (Local) broken() error                           { return nil }

// sync relies on each file and directory having been synced.
func (l Local) sync(ctx context.Context, name string) error {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if parent := filepath.Dir(name); err != nil && parent != name { // the copy is a file or unreadable, or all sources were excluded
		return l.sync(ctx, parent)
	} else if err != nil {
		return pathError(name, err)
	}
	return pathError(name, errors.Join(flushDisk(f), f.Close()))
}

func (Local) openFile(_ context.Context, name string) (source, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0) // it may be a pipe
	return localFile{f}, pathError(name, err)
}

func (Local) absolute(name string) (abs, top string, err error) {
	if filepath.IsAbs(name) {
		return filepath.Clean(name), "/", nil
	}
	dir, err := unix.Getwd() // unlike $PWD, it has no symbolic links
	return filepath.Join(dir, name), "/", err
}

func localEntry(info fs.FileInfo) entry {
	st := info.Sys().(*syscall.Stat_t)
	return entry{
		name: info.Name(), id: fileID{uint64(st.Dev), st.Ino}, mode: uint32(st.Mode), size: uint64(st.Size), links: uint64(st.Nlink),
		mtime: int64(info.ModTime().Sub(time.Unix(0, 0))), // saturates, unlike UnixNano
		ctime: sys.ChangeTime(st), sparse: st.Blocks*512 < st.Size,
	}
}

// fileMode converts the permission bits of stat(2).
func fileMode(perm uint32) fs.FileMode {
	mode := fs.FileMode(perm).Perm()
	for i, bit := range []fs.FileMode{fs.ModeSticky, fs.ModeSetgid, fs.ModeSetuid} {
		if perm&(meta.ModeSticky<<i) != 0 {
			mode |= bit
		}
	}
	return mode
}

type localDir struct {
	root *os.Root
	file *os.File // for the calls that os.Root lacks
}

func newLocalDir(root *os.Root, err error) (directory, error) {
	if err != nil {
		return nil, localError(err)
	}
	file, err := root.Open(".")
	if err != nil {
		root.Close()
		return nil, localError(err)
	}
	return &localDir{root, file}, nil
}

func (d *localDir) fd() int { return int(d.file.Fd()) }

func (d *localDir) close() {
	d.file.Close()
	d.root.Close()
}

func (d *localDir) list(ctx context.Context) ([]entry, error) {
	if _, err := d.file.Seek(0, io.SeekStart); err != nil { // it may have been listed before
		return nil, localError(err)
	}
	names, err := d.file.Readdirnames(0)
	if err := cmp.Or(ctx.Err(), err); err != nil {
		return nil, localError(err)
	}
	entries := make([]entry, 0, len(names))
	for _, name := range names {
		if e, err := d.stat(ctx, name); err == nil {
			entries = append(entries, e)
		} else if !errs.Is(err, errs.NotExist) {
			return nil, pathError(name, err)
		}
	}
	// Files come before directories, as on a drive. A download then reads shared blocks in the order of the upload.
	slices.SortStableFunc(entries, func(a, b entry) int { return cmp.Compare(b.kind(), a.kind()) })
	return entries, nil
}

func (d *localDir) stat(_ context.Context, name string) (entry, error) {
	info, err := d.root.Lstat(name)
	if err != nil {
		return entry{}, localError(err)
	}
	e := localEntry(info)
	if e.kind() == meta.ModeSymlink {
		e.target, err = d.root.Readlink(name)
	} else if e.isDir() {
		e.mountPoint = sys.IsMountPoint(d.fd(), name)
	}
	return e, localError(err)
}

func (d *localDir) enter(_ context.Context, name string) (directory, error) {
	return newLocalDir(d.root.OpenRoot(name))
}

func (d *localDir) open(_ context.Context, name string) (source, error) {
	f, err := d.root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0) // it may have become a pipe
	return localFile{f}, localError(err)
}

func (d *localDir) prepareDir(_ context.Context, e entry, old *entry) (err error) {
	if old == nil {
		err = d.root.MkdirAll(e.name, fileMode(e.perm()|0o700).Perm())
	} else if old.perm()&0o700 != 0o700 {
		err = d.root.Chmod(e.name, fileMode(old.perm()|0o700))
	}
	return localError(err)
}

func (d *localDir) setTime(name string, mtime int64) error {
	return unix.UtimesNanoAt(d.fd(), name, []unix.Timespec{{Nsec: sys.UtimeOmit}, unix.NsecToTimespec(mtime)}, unix.AT_SYMLINK_NOFOLLOW)
}

func (d *localDir) finish(ctx context.Context, e *entry) error {
	now, err := d.stat(ctx, ".")
	if err == nil && e != nil && (now.mode != e.mode || now.mtime != e.mtime) {
		err = d.setTime(".", e.mtime)
		if err == nil {
			err = d.file.Chmod(fileMode(e.perm()))
		}
	}
	return localError(errors.Join(err, syncFile(d.file)))
}

func (d *localDir) setAttrs(_ context.Context, e entry) error {
	if err := d.root.Chmod(e.name, fileMode(e.perm()|0o400)); err != nil { // to sync it, we must open it
		return localError(err)
	}
	f, err := d.root.Open(e.name)
	if err == nil {
		err = errors.Join(f.Chmod(fileMode(e.perm())), d.setTime(e.name, e.mtime), syncFile(f), f.Close())
	}
	return localError(err)
}

func (d *localDir) remove(_ context.Context, e entry) error {
	flags := 0
	if e.isDir() {
		flags = unix.AT_REMOVEDIR
	}
	return localError(unix.Unlinkat(d.fd(), e.name, flags))
}

// canLinkUnnamed reports whether a file from O_TMPFILE can be given a name.
var canLinkUnnamed = sync.OnceValue(func() bool { return unix.Access("/proc/self/fd", unix.X_OK) == nil })

func (d *localDir) putFile(ctx context.Context, c *content, _ bool) error {
	if !canLinkUnnamed() {
		return d.putNamed(ctx, c)
	}
	fd, err := unix.Openat(d.fd(), ".", sys.OTmpfile|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return d.putNamed(ctx, c)
	}
	f := os.NewFile(uintptr(fd), fmt.Sprint("/proc/self/fd/", fd))
	defer f.Close()
	if err = d.fill(ctx, f, c); err == nil {
		err = os.Chtimes(f.Name(), time.Time{}, time.Unix(0, c.mtime))
		if err == nil {
			err = syncFile(f)
		}
	}
	if err != nil {
		return localError(err)
	}
	return d.place(c.name, func(name string) error {
		return unix.Linkat(unix.AT_FDCWD, f.Name(), d.fd(), name, unix.AT_SYMLINK_FOLLOW)
	})
}

// putNamed is putFile for a filesystem without O_TMPFILE.
func (d *localDir) putNamed(ctx context.Context, c *content) error {
	return d.replace(c.name, func(temp string) error {
		f, err := d.root.OpenFile(temp, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		if err = d.fill(ctx, f, c); err == nil {
			err = d.setTime(temp, c.mtime)
			if err == nil {
				err = syncFile(f)
			}
		}
		return errors.Join(err, f.Close())
	})
}

func (d *localDir) fill(ctx context.Context, f *os.File, c *content) error {
	buf := make([]byte, min(c.size+1, 256<<10))
	err := c.copyTo(ctx, func(off uint64, r io.Reader) error {
		_, err := io.CopyBuffer(io.NewOffsetWriter(f, int64(off)), r, buf)
		return err
	})
	if err == nil && c.sparse {
		err = f.Truncate(int64(c.size))
	}
	if err == nil {
		err = f.Chmod(fileMode(c.perm()))
	}
	if err != nil {
		return err
	}
	return d.keepACL(ctx, c.name, f)
}

func (d *localDir) putSymlink(_ context.Context, e entry) error {
	return d.place(e.name, func(name string) error {
		if err := d.root.Symlink(e.target, name); err != nil {
			return err
		}
		return d.setTime(name, e.mtime)
	})
}

func (d *localDir) link(ctx context.Context, from, to string) (bool, error) {
	file, err := d.stat(ctx, from)
	if err != nil {
		return false, err
	}
	if old, err := d.stat(ctx, to); err == nil && old.id == file.id {
		return false, nil
	}
	return true, d.place(to, func(name string) error { return d.root.Link(from, name) })
}

// place creates name, or replaces it if it is taken.
func (d *localDir) place(name string, create func(name string) error) error {
	if err := create(name); !errors.Is(err, fs.ErrExist) {
		return localError(err)
	}
	return d.replace(name, create)
}

func (d *localDir) replace(name string, create func(temp string) error) error {
	temp := filepath.Join(filepath.Dir(name), pathfs.TempName())
	err := create(temp)
	if err == nil {
		err = d.root.Rename(temp, name)
	}
	if err != nil {
		_ = d.root.Remove(temp) // it may not exist
	}
	return localError(err)
}

type localFile struct{ file *os.File }

func (f localFile) close() { f.file.Close() }

func (f localFile) stat(context.Context) (entry, error) {
	info, err := f.file.Stat()
	if err != nil {
		return entry{}, localError(err)
	}
	return localEntry(info), nil
}

func (f localFile) find(_ context.Context, off, end uint64, hole bool) (uint64, error) {
	whence := unix.SEEK_DATA
	if hole {
		whence = unix.SEEK_HOLE
	}
	found, err := f.file.Seek(int64(off), whence)
	if errors.Is(err, unix.ENXIO) {
		return end, nil
	}
	return min(uint64(found), end), localError(err)
}

func (f localFile) section(_ context.Context, off, length uint64) io.ReadCloser {
	return io.NopCloser(io.NewSectionReader(f.file, int64(off), int64(length)))
}
