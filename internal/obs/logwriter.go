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
	writing bool
	lost    int
}

const droppedText = "log records were dropped while the log could not be written"

// LogWriter is for loggers that NewLogger does not make. A file that hangs does not stop their callers either.
func LogWriter(out io.Writer) (w io.Writer) {
	w = guardLog(out, func(n int) { fmt.Fprintf(w, "%d %s\n", n, droppedText) })
	return w
}

func guardLog(out io.Writer, dropped func(records int)) io.Writer {
	if _, mayHang := out.(*os.File); !mayHang {
		return out
	}
	return &logWriter{out: out, dropped: dropped}
}

func (w *logWriter) Write(record []byte) (int, error) {
	w.mu.Lock()
	busy := w.writing
	if len(w.queue) < maxQueuedLog {
		w.queue, w.writing = append(w.queue, record...), true
	} else {
		w.lost++
	}
	w.mu.Unlock()
	if busy {
		return len(record), nil
	}
	done, patience := make(chan struct{}), time.NewTimer(logPatience)
	defer patience.Stop()
	go func() {
		lost := w.drain()
		close(done)
		if lost > 0 {
			w.dropped(lost)
		}
	}()
	select {
	case <-done:
	case <-patience.C:
	}
	return len(record), nil
}

// drain writes until the queue is empty, and returns how many records were dropped meanwhile.
func (w *logWriter) drain() (lost int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) > 0 {
		batch := w.queue
		w.queue = nil
		w.mu.Unlock()
		_, _ = w.out.Write(batch) // there is no other place to report a failure
		w.mu.Lock()
	}
	lost, w.lost, w.writing = w.lost, 0, false
	return lost
}
