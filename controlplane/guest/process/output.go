package process

import (
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const readBytes = 8 << 10 // buffer of each output of each running process

// output reads one stream of a started command.
type output struct {
	stream   Stream
	file     *os.File
	onOutput func(Stream, []byte) // may be nil
	once     sync.Once
	drained  chan struct{} // closed when what was written before drain is in the log
}

// copyTo fills the log of p until the last writer has closed the stream.
func (o *output) copyTo(p *Process) {
	defer o.file.Close()
	defer o.reached()
	conn, err := o.file.SyscallConn()
	buf := make([]byte, readBytes)
	for err == nil {
		_, err = o.read(conn, p, buf, true)
		if errors.Is(err, os.ErrDeadlineExceeded) { // drain called
			err = o.takeReady(conn, p, buf)
			o.reached()
		}
	}
}

// read moves one piece from the pipe to the log. Without wait, an empty pipe is unix.EAGAIN.
func (o *output) read(conn syscall.RawConn, p *Process, buf []byte, wait bool) (n int, err error) {
	waitErr := conn.Read(func(fd uintptr) bool {
		p.manager.changing.RLock()
		defer p.manager.changing.RUnlock()
		for err = unix.EINTR; err == unix.EINTR; {
			n, err = unix.Read(int(fd), buf)
		}
		p.log.write(o.stream, buf[:max(n, 0)])
		return !wait || err != unix.EAGAIN
	})
	switch {
	case waitErr != nil:
		return 0, waitErr
	case err != nil:
		return 0, err
	case n == 0:
		return 0, io.EOF
	case o.onOutput != nil:
		o.onOutput(o.stream, buf[:n])
	}
	return n, nil
}

func (o *output) reached() { o.once.Do(func() { close(o.drained) }) }

// drain returns when everything that is in the pipe now is in the log. It does
// not wait for the pipe's end: something in the background may hold it open.
func (o *output) drain() {
	if o.file.SetReadDeadline(time.Unix(1, 0)) == nil { // interrupts Read
		<-o.drained
	}
	// An error means that the reader has closed it: nothing is left.
}

// takeReady reads what is in the pipe, without waiting. Any error is its end.
func (o *output) takeReady(conn syscall.RawConn, p *Process, buf []byte) error {
	if err := o.file.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	// A background process can keep the pipe full, so stop after what is there now.
	var pending int
	var ioctlErr error
	err := conn.Control(func(fd uintptr) { pending, ioctlErr = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	for err = errors.Join(err, ioctlErr); err == nil && pending >= 0; {
		var n int
		n, err = o.read(conn, p, buf, false)
		pending -= n
	}
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	return err
}
