package api

import (
	"bufio"
	"io"
	"net/http"
)

// Stream is a Reply of any content and size, which the function writes. An error within the first
// streamBuffer bytes is answered like an error of Do. A later error cuts the connection.
type Stream func(io.Writer) error

const streamBuffer = 64 << 10

// cutOff is the error of a Stream whose status has been sent.
type cutOff struct{ error }

func (s Stream) send(w http.ResponseWriter) error {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	body := &startedWriter{Writer: w}
	buffered := bufio.NewWriterSize(body, streamBuffer)
	err := s(buffered)
	if err == nil {
		err = buffered.Flush()
	}
	if err != nil && body.started {
		return cutOff{err}
	}
	return err
}

type startedWriter struct {
	io.Writer
	started bool
}

func (w *startedWriter) Write(p []byte) (int, error) {
	w.started = true
	return w.Writer.Write(p)
}
