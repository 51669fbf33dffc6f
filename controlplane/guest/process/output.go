package process

import (
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const readBytes = 8 << 10 // buffer of each output of each running process

// output reads one stream of a started command.
type output struct {
	file     *os.File
	onOutput func(Stream, []byte) // may be nil
	once     sync.Once
	drained  chan struct{} // closed when what was written before drain is in the log
}

// copyTo fills log until the last writer has closed the stream.
func (o *output) copyTo(log *Log, s Stream) {
	defer o.file.Close()
	defer o.reached()
	buf := make([]byte, readBytes)
	for {
		n, err := o.file.Read(buf)
		o.deliver(log, s, buf[:n])
		if errors.Is(err, os.ErrDeadlineExceeded) { // drain called
			if err = o.takeReady(log, s, buf); err == nil {
				o.reached()
				continue
			}
		}
		if err != nil {
			return
		}
	}
}

func (o *output) deliver(log *Log, s Stream, data []byte) {
	log.write(s, data)
	if o.onOutput != nil && len(data) > 0 {
		o.onOutput(s, data)
	}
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
func (o *output) takeReady(log *Log, s Stream, buf []byte) error {
	if err := o.file.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	conn, err := o.file.SyscallConn()
	if err != nil {
		return err
	}
	// A background process can keep the pipe full, so stop after what is there now.
	var pending int
	var ioctlErr error
	err = conn.Control(func(fd uintptr) { pending, ioctlErr = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	if err := errors.Join(err, ioctlErr); err != nil {
		return err
	}
	for pending >= 0 {
		var n int
		var readErr error
		err := conn.Read(func(fd uintptr) bool {
			n, readErr = unix.Read(int(fd), buf)
			return true
		})
		switch {
		case err != nil:
			return err
		case errors.Is(readErr, unix.EINTR):
		case errors.Is(readErr, unix.EAGAIN):
			return nil
		case readErr != nil:
			return readErr
		case n == 0:
			return os.ErrClosed
		default:
			o.deliver(log, s, buf[:n])
			pending -= n
		}
	}
	return nil
}
