package obs

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

const (
	// logPatience is how long a caller waits for its record to be written.
	logPatience = 500 * time.Millisecond
	// maxQueuedLog bounds the bytes that wait for a destination that hangs.
	maxQueuedLog = 1 << 20
)

// logWriter keeps a log file on a hung disk, or a pipe that nobody reads, from stopping the goroutines
// that log. Normally a record has been written when Write returns. While the destination hangs, records
// wait in memory, and those beyond maxQueuedLog are dropped.
type logWriter struct {
	out     io.Writer
	dropped func(records int) // called when the destination works again

	mu      sync.Mutex // guards the fields below; never held during I/O
	queue   []byte
	drained chan struct{} // closed when the queue is empty again; nil if it is
	hung    bool          // a caller has given up waiting for drained
	lost    int
}

const droppedText = "log records were dropped while the log could not be written"

// LogWriter is for loggers that NewLogger does not make. A file that hangs does not stop their callers either.
func LogWriter(out io.Writer) (w io.Writer) {
	w = guardLog(out, func(n int) { fmt.Fprintf(w, "%d %s\n", n, droppedText) })
	return w
}

func guardLog(out io.Writer, dropped func(records int)) io.Writer {
	final := out
	if filter, ok := out.(interface{ Unwrap() io.Writer }); ok {
		final = filter.Unwrap()
	}
	if _, mayHang := final.(*os.File); !mayHang {
		return out
	}
	return &logWriter{out: out, dropped: dropped}
}

func (w *logWriter) Write(record []byte) (int, error) {
	if drained := w.enqueue(record); drained != nil {
		patience := time.NewTimer(logPatience)
		defer patience.Stop()
		select {
		case <-drained:
		case <-patience.C:
			w.mu.Lock()
			w.hung = w.drained == drained
			w.mu.Unlock()
		}
	}
	return len(record), nil
}

// enqueue returns what the caller waits for, or nil while the destination hangs.
func (w *logWriter) enqueue(record []byte) (drained chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.drained == nil {
		w.drained = make(chan struct{})
		go w.drain()
	}
	if len(w.queue) < maxQueuedLog {
		w.queue = append(w.queue, record...)
	} else {
		w.lost++
	}
	if w.hung {
		return nil
	}
	return w.drained
}

// drain writes until the queue is empty.
func (w *logWriter) drain() {
	w.mu.Lock()
	for len(w.queue) > 0 {
		batch := w.queue
		w.queue = nil
		w.mu.Unlock()
		_, _ = w.out.Write(batch) // there is no other place to report a failure
		w.mu.Lock()
	}
	close(w.drained)
	lost := w.lost
	w.drained, w.hung, w.lost = nil, false, 0
	w.mu.Unlock()
	if lost > 0 {
		w.dropped(lost)
	}
}
