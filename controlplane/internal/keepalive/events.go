package keepalive

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
)

const (
	eventStream  = "text/event-stream"
	eventComment = ": keepalive\n\n"
)

// events follows a stream of server-sent events, to know where a comment may go.
type events struct {
	expected    bool // the client has asked for events
	active      bool
	first, last []byte // a few bytes from each end of the stream
}

func (e *events) begin(h http.Header) bool {
	e.active = strings.HasPrefix(h.Get("Content-Type"), eventStream) && h.Get("Content-Encoding") == "" && h.Get("Content-Length") == ""
	return e.active
}

func (e *events) observe(p []byte) {
	const kept = len("retry:")
	e.first = append(e.first, p[:min(len(p), kept-len(e.first))]...)
	e.last = append(e.last, p[max(0, len(p)-kept):]...)
	e.last = e.last[max(0, len(e.last)-kept):]
}

// atBoundary is false for plain text, which agents often send under the type of events.
func (e *events) atBoundary() bool {
	if len(e.first) == 0 {
		return e.active && e.expected
	}
	field, _, found := strings.Cut(string(e.first), ":")
	return found && slices.Contains([]string{"", "data", "event", "id", "retry"}, field) &&
		(bytes.HasSuffix(e.last, []byte("\n\n")) || bytes.HasSuffix(e.last, []byte("\n\r\n")))
}
