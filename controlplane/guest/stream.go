package guest

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"agentdrive/controlplane/guest/process"
)

// stream is an answer that is sent while it grows.
type stream struct {
	w    http.ResponseWriter
	ctl  *http.ResponseController
	line *json.Encoder
}

func newStream(c *call) *stream {
	s := &stream{w: c.w, ctl: http.NewResponseController(c.w), line: json.NewEncoder(c.w)}
	s.line.SetEscapeHTML(false)
	return s
}

// Write implements io.Writer.
func (s *stream) Write(p []byte) (int, error) { return s.w.Write(p) }

// json writes v as one line.
func (s *stream) json(v any) error { return s.line.Encode(v) }

func (s *stream) flush() error { return s.ctl.Flush() }

// follower receives the output of a process.
type follower interface {
	output(process.Stream, []byte) error
	keepalive() error
}

// follow gives to f what p has written and writes, until p has ended, ctx ends
// or f fails.
func follow(ctx context.Context, p *process.Process, f follower, every time.Duration) error {
	return followFrom(ctx, p, new(process.Cursor), f, every)
}

// followFrom is follow from a position, which it advances.
func followFrom(ctx context.Context, p *process.Process, at *process.Cursor, f follower, every time.Duration) error {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		// Asked first: what p wrote itself is in the log when it has ended.
		ended := !isOpen(p.Ended())
		pieces, next, more := p.Log().Since(*at)
		*at = next
		for _, piece := range pieces {
			if err := f.output(piece.Stream, piece.Data); err != nil {
				return err
			}
		}
		if ended {
			return nil
		}
		select {
		case <-more:
		case <-p.Ended():
		case <-tick.C:
			if err := f.keepalive(); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func isOpen(c <-chan struct{}) bool {
	select {
	case <-c:
		return false
	default:
		return true
	}
}

// events is a follower that sends pieces as JSON lines. Characters stay whole.
type events struct {
	*stream
	rest [2][]byte
}

// event is a line of a streaming execution.
type event struct {
	Type string `json:"type"`
	Data string `json:"data,omitempty"`
}

func (e *events) output(s process.Stream, data []byte) error {
	text, rest := whole(append(e.rest[s], data...))
	e.rest[s] = append([]byte(nil), rest...)
	if len(text) == 0 {
		return nil
	}
	if err := e.json(event{s.String(), string(text)}); err != nil {
		return err
	}
	return e.flush()
}

func (e *events) keepalive() error {
	if err := e.json(event{Type: "keepalive"}); err != nil {
		return err
	}
	return e.flush()
}

// maxLogLine is where a line without end is cut, in bytes.
const maxLogLine = 64 << 10

// lines is a follower that sends whole lines, each with the name of its stream.
type lines struct {
	*stream
	rest [2][]byte
}

func (l *lines) output(s process.Stream, data []byte) error {
	for _, b := range data {
		if b != '\n' {
			l.rest[s] = append(l.rest[s], b)
		}
		if b == '\n' || len(l.rest[s]) == maxLogLine {
			if err := l.end(s); err != nil {
				return err
			}
		}
	}
	return l.flush()
}

// end sends the line that s has begun.
func (l *lines) end(s process.Stream) error {
	line := append(append([]byte(s.String()+":"), l.rest[s]...), '\n')
	l.rest[s] = l.rest[s][:0]
	_, err := l.Write(line)
	return err
}

func (l *lines) keepalive() error {
	if _, err := io.WriteString(l, keepaliveLine); err != nil {
		return err
	}
	return l.flush()
}
