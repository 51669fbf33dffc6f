package harness

import (
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"
)

// caller makes system calls for one goroutine and times each of them separately.
type caller struct {
	calls  latencies
	buffer []byte
}

func newCallers(n int) []*caller {
	callers := make([]*caller, n)
	for i := range callers {
		callers[i] = &caller{buffer: make([]byte, 128<<10)}
	}
	return callers
}

// call times one system call. If a signal interrupts it, the repetition counts as part of it.
func (c *caller) call(name, path string, syscall func() error) error {
	start := time.Now()
	err := syscall()
	for errors.Is(err, unix.EINTR) {
		err = syscall()
	}
	c.calls = append(c.calls, time.Since(start).Seconds()*1000)
	if err != nil {
		return fmt.Errorf("%s %s: %w", name, path, err)
	}
	return nil
}

// descriptor is a file that a caller has opened.
type descriptor struct {
	*caller
	fd   int
	path string
}

func (c *caller) open(path string, flags int) (descriptor, error) {
	d := descriptor{caller: c, path: path}
	err := c.call("open", path, func() (err error) {
		d.fd, err = unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
		return err
	})
	return d, err
}

func (d descriptor) close() error {
	return d.call("close", d.path, func() error {
		err := unix.Close(d.fd)
		if errors.Is(err, unix.EINTR) { // the descriptor is closed, so the call must not be repeated
			return nil
		}
		return err
	})
}

func (d descriptor) write(data []byte) error {
	return d.call("write", d.path, func() error {
		n, err := unix.Write(d.fd, data)
		if err == nil && n < len(data) {
			return io.ErrShortWrite
		}
		return err
	})
}

func (d descriptor) sync() error {
	return d.call("fsync", d.path, func() error { return unix.Fsync(d.fd) })
}

// read returns a part of the caller's buffer, which is empty at the end of the file.
func (d descriptor) read() ([]byte, error) {
	var n int
	err := d.call("read", d.path, func() (err error) {
		n, err = unix.Read(d.fd, d.buffer)
		return err
	})
	return d.buffer[:max(n, 0)], err
}

func (c *caller) writeFile(path string, data []byte) error {
	d, err := c.open(path, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC)
	if err != nil {
		return err
	}
	if len(data) > 0 {
		err = d.write(data)
	}
	return errors.Join(err, d.close())
}

// readFile reads a file that fits into the caller's buffer.
func (c *caller) readFile(path string) ([]byte, error) {
	d, err := c.open(path, unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	data, err := d.read()
	return data, errors.Join(err, d.close())
}

func (c *caller) rename(from, to string) error {
	return c.call("rename", from, func() error { return unix.Rename(from, to) })
}

func (c *caller) unlink(path string) error {
	return c.call("unlink", path, func() error { return unix.Unlink(path) })
}

func (c *caller) symlink(target, path string) error {
	return c.call("symlink", path, func() error { return unix.Symlink(target, path) })
}

func (c *caller) readlink(path string) error {
	return c.call("readlink", path, func() error {
		_, err := unix.Readlink(path, c.buffer[:unix.PathMax])
		return err
	})
}

// recordCalls records the 99th percentile and the maximum of the callers' calls.
func (t *trial) recordCalls(name string, s Sample, callers ...*caller) {
	var all latencies
	for _, c := range callers {
		all = append(all, c.calls...)
	}
	t.percentile(name+", p99", 99, all, s)
	t.percentile(name+", slowest", 100, all, s)
}
