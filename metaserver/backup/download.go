package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const downloadAttempts = 5 // in a row that bring no data

// patience is how long a download waits for data, and how much longer it pauses
// after each attempt that failed.
type patience struct{ stall, pause time.Duration }

// download reads an object, and continues where it was if a response is cut or
// stalls. The S3 client retries a request only until its response begins.
type download struct {
	ctx  context.Context
	name string
	open func(ctx context.Context, offset int64) (io.ReadCloser, error)
	patience

	offset int64
	body   io.ReadCloser // nil between attempts
	abort  context.CancelCauseFunc
}

// start requests the rest of the object.
func (d *download) start() error {
	ctx, abort := context.WithCancelCause(d.ctx)
	body, err := d.open(ctx, d.offset)
	if err != nil {
		abort(nil)
		return err
	}
	d.body, d.abort = body, abort
	return nil
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (int, error) {
	for attempt := 1; ; attempt++ {
		if d.body == nil {
			if err := d.start(); err != nil {
				return 0, err
			}
		}
		n, err := d.readOnce(p)
		if err == nil || errors.Is(err, io.EOF) {
			return n, err
		}
		d.Close()
		if n > 0 {
			return n, nil
		}
		if attempt == downloadAttempts {
			return 0, errs.E("", errs.Unavailable, fmt.Sprintf("%s: the download keeps failing at byte %d", d.name, d.offset), err).
				WithHint("check the connection to S3, and run the command again")
		}
		if err := retry.Sleep(d.ctx, time.Duration(attempt-1)*d.pause); err != nil {
			return 0, err
		}
	}
}

func (d *download) readOnce(p []byte) (int, error) {
	abort := d.abort
	timer := time.AfterFunc(d.stall, func() { abort(fmt.Errorf("no data for %v", d.stall)) })
	defer timer.Stop()
	n, err := d.body.Read(p)
	d.offset += int64(n)
	return n, err
}

// Close implements io.Closer.
func (d *download) Close() error {
	if d.body != nil {
		d.body.Close() // a response has nothing to flush
		d.abort(nil)
		d.body = nil
	}
	return nil
}
