package diskcache

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

const (
	// MinSize is the size of the smallest cache in bytes.
	MinSize = 1 << 20
	// Automatic is the size of a cache that takes the file as it finds it. If there is none,
	// it creates one that fits the disk, and that is deleted when the disk fills.
	Automatic = -1

	minAutomatic, maxAutomatic = 256 << 20, 10 << 30
)

var errDiskFull = errors.New("the disk is almost full")

func checkSize(size int64) error {
	if size != Automatic && size < MinSize {
		return errs.E("diskcache.open", errs.Usage, fmt.Sprintf("a disk cache of %d bytes is too small", size), nil).
			WithHint("use at least 1M, or 0 for no cache")
	}
	return nil
}

// spare returns the bytes that an automatic cache may use on a disk. It leaves a tenth of the
// disk, or 10 GiB if that is less, to others, and at least keepFree percent.
func spare(disk *unix.Statfs_t, keepFree int) int64 {
	total := int64(disk.Blocks) * int64(disk.Bsize)
	return int64(disk.Bavail)*int64(disk.Bsize) - max(min(total/10, 10<<30), total/100*int64(keepFree))
}

// automaticSize returns the size of a new automatic cache.
func automaticSize(disk *unix.Statfs_t, keepFree int) (int64, error) {
	if !sys.IsLocalDisk(disk) {
		return 0, errors.New("the directory is not on a local disk")
	}
	size := min(spare(disk, keepFree)/4, maxAutomatic) &^ (MinSize - 1)
	if size < minAutomatic {
		return 0, errors.New("the disk has too little free space")
	}
	return size, nil
}

// openFile opens the cache at path, or creates one of size bytes. With resize, it replaces one
// of another size.
func openFile(path string, size int64, keepFree int, resize bool) (*file, error) {
	mkdir := os.Mkdir // a later attempt must not bring a deleted data directory back
	if resize {
		mkdir = os.MkdirAll
	}
	if err := mkdir(filepath.Dir(path), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	automatic := size == Automatic
	for {
		opened, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, err
		}
		f := &file{File: opened, keepFree: keepFree}
		if err := f.locked(func() error { return f.adopt(size) }); err != nil {
			return nil, errors.Join(err, f.close())
		}
		if f.size < MinSize || resize && !automatic && f.size != size {
			if err = checkPossible(path, size); err == nil {
				err = f.remove()
			}
			if err := errors.Join(err, f.close()); err != nil {
				return nil, err
			}
			continue
		}
		if resize && !automatic && f.automatic() {
			if _, err := f.WriteAt([]byte{0}, automaticAt); err != nil {
				return nil, errors.Join(err, f.close())
			}
		}
		f.pinIndex()
		return f, nil
	}
}

// checkPossible fails if a file beside path cannot have a size.
func checkPossible(path string, size int64) error {
	trial, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path))
	if err != nil {
		return err
	}
	return errors.Join(os.Remove(trial.Name()), trial.Truncate(max(size, 0)), trial.Close())
}

// adopt sets the layout from the file's size. An empty file is first given size.
func (f *file) adopt(size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	f.layout = layoutOf(info.Size())
	if f.size > 0 {
		return nil
	}
	if size == Automatic {
		var disk unix.Statfs_t
		if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
			return err
		}
		if size, err = automaticSize(&disk, f.keepFree); err != nil {
			return err
		}
		if _, err := f.WriteAt([]byte{1}, automaticAt); err != nil {
			return err
		}
	}
	f.layout = layoutOf(size)
	return f.Truncate(size) // sparse: space is taken as the ring fills
}

func (f *file) automatic() bool {
	var flag [1]byte
	_, err := f.ReadAt(flag[:], automaticAt)
	return err == nil && flag[0] == 1
}

// current reports whether the file is still the cache: not deleted, replaced or truncated.
func (f *file) current() bool {
	mine, err := f.Stat()
	named, namedErr := os.Lstat(f.Name())
	return err == nil && namedErr == nil && os.SameFile(mine, named) && mine.Size() == f.size
}

// remove deletes the file, unless another process has already replaced it.
func (f *file) remove() error {
	return f.locked(func() error {
		if !f.current() {
			return nil
		}
		return os.Remove(f.Name())
	})
}

// inTheWay reports whether the file is automatic and others need its space.
func (f *file) inTheWay() bool {
	var disk unix.Statfs_t
	return f.automatic() && unix.Fstatfs(int(f.Fd()), &disk) == nil && spare(&disk, f.keepFree) < 0
}

// checkSpace fails when the cache is still growing and has no room.
func (f *file) checkSpace() error {
	var disk unix.Statfs_t
	var stat unix.Stat_t
	if err := errors.Join(unix.Fstatfs(int(f.Fd()), &disk), unix.Fstat(int(f.Fd()), &stat)); err != nil {
		return err
	}
	grown := stat.Blocks*512 >= stat.Size-stat.Size/indexShare-2*recordBytes
	if !grown && room(&disk) < 0 {
		return errDiskFull
	}
	return nil
}

// room returns the bytes by which a cache may grow. It leaves a twentieth of the disk, or 1 GiB if that is less.
func room(disk *unix.Statfs_t) int64 {
	return int64(disk.Bavail)*int64(disk.Bsize) - min(int64(disk.Blocks/20)*int64(disk.Bsize), 1<<30)
}

// lacksRoom reports whether size would replace the cache at path with one that cannot grow to need bytes.
func lacksRoom(path string, size int64, need uint64) bool {
	var disk unix.Statfs_t
	var old unix.Stat_t
	replaces := size != Automatic && unix.Lstat(path, &old) == nil && old.Size != size
	return replaces && unix.Statfs(path, &disk) == nil && int64(need) > room(&disk)+old.Blocks*512
}
