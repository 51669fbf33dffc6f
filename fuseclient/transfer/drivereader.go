package transfer

import (
	"context"
	"io"
	"time"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/retry"
)

// driveReader reads a range of a file, and continues in the client's next session.
type driveReader struct {
	ctx      context.Context
	from     driveFile
	off, end uint64
	ahead    *pathfs.Reader // nil until a read needs it
}

func (r *driveReader) Read(p []byte) (n int, err error) {
	const attempts = 4 // each waits for the servers
	for attempt := 1; ; attempt++ {
		n, err = r.read(p)
		r.off += uint64(n)
		if n > 0 {
			return n, nil
		} else if err == nil || err == io.EOF || attempt == attempts || !r.from.drive.sessionLost(r.ctx, err) {
			return 0, err
		}
		r.Close()
		_ = retry.Sleep(r.ctx, time.Duration(attempt)*100*time.Millisecond) // the next read fails if ctx has ended
	}
}

func (r *driveReader) read(p []byte) (int, error) {
	switch left := r.end - r.off; {
	case r.ahead != nil:
	case left == 0:
		return 0, io.EOF
	case left <= uint64(len(p)): // needs no buffers
		n, err := r.from.file.Read(r.ctx, p[:left], r.off)
		if n == 0 && err == nil {
			err = io.ErrUnexpectedEOF
		}
		return n, err
	default:
		r.ahead = pathfs.NewReader(r.ctx, r.from.file, r.off, left)
	}
	return r.ahead.Read(p)
}

func (r *driveReader) Close() error {
	if r.ahead != nil {
		r.ahead.Close()
		r.ahead = nil
	}
	return nil
}
