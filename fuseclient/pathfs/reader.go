package pathfs

import (
	"context"
	"io"
	"sync"

	"agentdrive/fuseclient"
)

const (
	pieceSize = 1 << 20
	readAhead = 8 // pieces
)

var buffers = sync.Pool{New: func() any { return new([pieceSize]byte) }}

// Reader streams a range of a file, and reads up to 8 MiB ahead. It fails with
// io.ErrUnexpectedEOF if the file ends before the range. Not safe for concurrent use.
type Reader struct {
	ctx       context.Context
	cancel    context.CancelFunc
	file      *fuseclient.File
	next, end uint64 // the range that has not been requested
	pieces    []*piece
}

type piece struct {
	buf  *[pieceSize]byte
	done chan struct{} // closed when data and err are set
	data []byte        // not yet consumed
	err  error
}

// NewReader reads length bytes from off on. Close it before releasing the file's scope.
func NewReader(ctx context.Context, f *fuseclient.File, off, length uint64) *Reader {
	ctx, cancel := context.WithCancel(ctx)
	return &Reader{ctx: ctx, cancel: cancel, file: f, next: off, end: off + length}
}

// current waits for the first piece with unread data.
func (r *Reader) current() (*piece, error) {
	for r.ctx.Err() == nil {
		for len(r.pieces) < readAhead && r.next < r.end {
			r.request()
		}
		if len(r.pieces) == 0 {
			return nil, io.EOF
		}
		p := r.pieces[0]
		<-p.done
		if len(p.data) > 0 {
			return p, nil
		} else if p.err != nil {
			return nil, explain(r.ctx, p.err)
		}
		buffers.Put(p.buf)
		r.pieces = r.pieces[1:]
	}
	return nil, ended(r.ctx)
}

func (r *Reader) request() {
	off, size := r.next, min(r.end-r.next, pieceSize-r.next%pieceSize)
	p := &piece{buf: buffers.Get().(*[pieceSize]byte), done: make(chan struct{})}
	r.pieces, r.next = append(r.pieces, p), off+size
	go func() {
		defer close(p.done)
		n, err := r.file.Read(r.ctx, p.buf[:size], off)
		if err == nil && uint64(n) < size {
			err = io.ErrUnexpectedEOF
		}
		p.data, p.err = p.buf[:n], err
	}()
}

// Read implements io.Reader.
func (r *Reader) Read(dst []byte) (int, error) {
	p, err := r.current()
	if err != nil {
		return 0, err
	}
	n := copy(dst, p.data)
	p.data = p.data[n:]
	return n, nil
}

// WriteTo implements io.WriterTo, which saves a copy.
func (r *Reader) WriteTo(w io.Writer) (total int64, err error) {
	for {
		p, err := r.current()
		if err == io.EOF {
			return total, nil
		} else if err != nil {
			return total, err
		}
		n, err := w.Write(p.data)
		p.data, total = p.data[n:], total+int64(n)
		if err != nil {
			return total, err
		}
	}
}

// Close stops the read-ahead.
func (r *Reader) Close() error {
	r.cancel()
	for _, p := range r.pieces {
		<-p.done
	}
	r.pieces = nil
	return nil
}
