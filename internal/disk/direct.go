//go:build linux

package disk

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// underlying returns the file of the operating system behind f, or nil, and the function that observes its calls.
func underlying(f File) (*os.File, func(Call, int, time.Duration)) {
	observe := func(Call, int, time.Duration) {}
	if o, ok := f.(*observedFile); ok {
		f, observe = o.File, o.observe
	}
	if o, ok := f.(*osFile); ok {
		return o.f, observe
	}
	return nil, observe
}

// OpenDirect opens f again, for I/O that bypasses the page cache. This call, or the I/O, fails with
// errs.Invalid if the filesystem refuses direct I/O, or needs a coarser alignment of memory, offset and length.
func OpenDirect(f File) (File, error) {
	file, observe := underlying(f)
	if file == nil {
		return nil, errs.E("disk.open", errs.Invalid, f.Name()+" has no direct I/O", nil)
	}
	// The file's name may lead elsewhere by now, for example after a disk was mounted over the directory.
	fd, err := unix.Open(fmt.Sprint("/proc/self/fd/", file.Fd()), unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, wrap("open", f.Name(), err)
	}
	return &observedFile{&osFile{os.NewFile(uintptr(fd), f.Name())}, observe}, nil
}

// WritePieces writes pieces one after another from off on, usually with one system call.
func WritePieces(f File, pieces [][]byte, off int64) error {
	written := 0
	if file, observe := underlying(f); file != nil && len(pieces) > 1 {
		began := time.Now()
		err := eintr(func() (err error) {
			written, err = unix.Pwritev(int(file.Fd()), pieces, off)
			return err
		})
		observe(CallWrite, written, time.Since(began))
		if err != nil {
			return wrap("write", f.Name(), err)
		}
	}
	for _, p := range pieces {
		if written < len(p) {
			if _, err := f.WriteAt(p[written:], off+int64(written)); err != nil {
				return err
			}
		}
		written, off = max(written-len(p), 0), off+int64(len(p))
	}
	return nil
}

// Read is one read of ReadAll.
type Read struct {
	File   File
	Direct bool // File is from OpenDirect
	Dst    []byte
	Off    int64
	Err    error // the result; io.EOF if the file is too short

	done bool
}

// ReadAll gives several reads to the disk at once, and waits for them on one thread. The files must stay open meanwhile.
func ReadAll(reads []Read) {
	if len(reads) > 1 {
		began := time.Now()
		for i := range reads {
			r := &reads[i]
			if file, _ := underlying(r.File); file != nil && !r.Direct {
				n, _ := sys.ReadCached(int(file.Fd()), r.Dst, r.Off) // a miss starts to load the pages
				r.done = n == len(r.Dst)
			}
		}
		readAsync(reads)
		took := time.Since(began)
		for _, r := range reads {
			if r.done {
				_, observe := underlying(r.File)
				observe(CallRead, len(r.Dst), took)
			}
		}
	}
	for i := range reads {
		if r := &reads[i]; !r.done {
			_, r.Err = r.File.ReadAt(r.Dst, r.Off)
		}
	}
}
