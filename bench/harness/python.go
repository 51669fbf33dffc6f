package harness

import (
	"errors"
	"io"

	"golang.org/x/sys/unix"
)

// python makes the system calls that CPython 3.11 makes with glibc. Go's os package makes fewer,
// and on a shared file each of them can cost a round trip.
type python struct{ *caller }

func (d descriptor) size() (int64, error) {
	var st unix.Stat_t
	err := d.call("fstat", d.path, func() error { return unix.Fstatat(d.fd, "", &st, unix.AT_EMPTY_PATH) })
	return st.Size, err
}

func (d descriptor) seek(offset int64, whence int) (position int64, err error) {
	err = d.call("lseek", d.path, func() (err error) {
		position, err = unix.Seek(d.fd, offset, whence)
		return err
	})
	return position, err
}

func (d descriptor) flock(how int) error {
	return d.call("flock", d.path, func() error { return unix.Flock(d.fd, how) })
}

// withFile is "with open(path) as f: use(f)".
func (p python) withFile(path string, flags int, use func(descriptor) error) (err error) {
	d, err := p.open(path, flags)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	if _, err := d.size(); err != nil {
		return err
	}
	if flags&unix.O_APPEND != 0 {
		if _, err := d.seek(0, io.SeekEnd); err != nil {
			return err
		}
	}
	_, _ = unix.IoctlGetTermios(d.fd, unix.TCGETS) // isatty, to which any error means no
	for range 2 {
		if _, err := d.seek(0, io.SeekCurrent); err != nil {
			return err
		}
	}
	return use(d)
}

// writeText is open(path, "w").write(text) for O_TRUNC, and the same with "a" for O_APPEND.
func (p python) writeText(path string, mode int, text string) error {
	return p.withFile(path, unix.O_WRONLY|unix.O_CREAT|mode, func(d descriptor) error { return d.write([]byte(text)) })
}

// readText is open(path).read(), for a file that fits into the caller's buffer.
func (p python) readText(path string) (text string, err error) {
	err = p.withFile(path, unix.O_RDONLY, func(d descriptor) (err error) {
		text, err = d.readRest(0)
		return err
	})
	return text, err
}

// readRest is f.read() at a position, for a rest that fits into the caller's buffer.
func (d descriptor) readRest(position int64) (string, error) {
	size, err := d.size()
	length, end := 0, min(int(max(size-position, 0))+1, len(d.buffer))
	for n := -1; err == nil && n != 0; length += max(n, 0) {
		if length == end { // it has grown
			end = len(d.buffer)
		}
		err = d.call("read", d.path, func() (err error) {
			n, err = unix.Read(d.fd, d.buffer[length:end])
			return err
		})
	}
	return string(d.buffer[:length]), err
}

// exists is os.path.exists(path).
func (p python) exists(path string) (bool, error) {
	var st unix.Stat_t
	err := p.call("stat", path, func() error { return unix.Stat(path, &st) })
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, err
}

// listDir is os.listdir(path).
func (p python) listDir(path string) (names []string, err error) {
	d, err := p.open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	_, err = d.size()
	buffer := p.buffer[:32<<10]
	for n := -1; err == nil && n != 0; {
		err = d.call("getdents", path, func() (err error) {
			n, err = unix.Getdents(d.fd, buffer)
			return err
		})
		_, _, names = unix.ParseDirent(buffer[:max(n, 0)], -1, names)
	}
	return names, errors.Join(err, d.close())
}
