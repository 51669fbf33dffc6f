// Package keepalive gets responses through reverse proxies, which buffer streams and end silent connections.
// It fills silence only with bytes that the client's protocol ignores.
package keepalive

import (
	"bufio"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/remote"
)

// Interval is the longest silence. The strictest common proxies allow 30 s.
const Interval = 15 * time.Second

// smallBody is the size up to which a request is read ahead, for handlers that first wait for a workload to start.
const smallBody = 64 << 10

// Handler wraps a public listener. It adds the header mark to each response and turns a proxy's buffering off. It fills
// the silence in WebSockets, in server-sent events, and before the status if the request has remote.LateHeader.
func Handler(mark string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := &writer{ResponseWriter: w, mark: mark, webSocket: strings.EqualFold(r.Header.Get("Upgrade"), "websocket")}
		out.events.expected = r.Header.Get("Accept") == eventStream || r.Header.Get("Mcp-Protocol-Version") != ""
		if r.Header.Get("Sec-WebSocket-Key") != "" && r.Header.Get("Upgrade") == "" {
			http.Error(out, "a proxy has removed the header Upgrade; configure it to pass WebSockets", http.StatusUpgradeRequired)
			return
		}
		if r.Header.Get(remote.LateHeader) != "" && r.Header.Get("Upgrade") == "" && r.Method != http.MethodHead {
			r.Header.Del(remote.LateHeader)
			r.Header.Del("Accept-Encoding") // the client's transport would not see a late Content-Encoding
			out.earlyType = remote.LateType
		}
		out.serve(next, r)
	})
}

// JSON wraps a handler that reports the failures of slow requests in JSON with status 200, as JSON-RPC does.
// It sends that status early, and then white space. If the handler chooses another status after all, the connection is broken.
func JSON(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(&writer{ResponseWriter: w, earlyType: jsonType}).serve(next, r)
	})
}

const jsonType = "application/json"

// writer shares a response between a handler and a timer.
type writer struct {
	http.ResponseWriter
	mark      string
	webSocket bool
	earlyType string // of a response that begins before the handler has a status; "" forbids that

	mu      sync.Mutex  // guards the fields below, and ResponseWriter
	header  http.Header // the handler's, while the timer may use that of ResponseWriter
	status  int         // the handler's, or 0
	early   bool        // the timer has begun the response
	aborted bool        // the early status was wrong
	ended   bool
	events  events
	timer   *time.Timer
}

func (w *writer) serve(next http.Handler, r *http.Request) {
	defer w.end()
	if w.earlyType != "" {
		w.header = w.ResponseWriter.Header().Clone()
		r = afterBody(r, func() { // a proxy stops sending the request when the response begins
			w.mu.Lock()
			defer w.mu.Unlock()
			w.restartTimer()
		})
	}
	next.ServeHTTP(w, r)
	w.WriteHeader(http.StatusOK)
	if w.aborted {
		panic(http.ErrAbortHandler)
	}
}

func (w *writer) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
	if w.timer != nil {
		w.timer.Stop()
	}
}

func (w *writer) restartTimer() {
	if w.timer == nil {
		w.timer = time.AfterFunc(Interval, w.fill)
	} else {
		w.timer.Reset(Interval)
	}
}

// fill leaves errors to the handler's next write.
func (w *writer) fill() {
	w.mu.Lock()
	defer w.mu.Unlock()
	filler := "\n"
	switch {
	case w.ended, w.status != 0 && !w.events.atBoundary():
		return
	case w.status != 0:
		filler = eventComment
	case !w.early:
		w.early = true
		w.ResponseWriter.Header().Set("Content-Type", w.earlyType)
		w.ResponseWriter.Header().Set("Cache-Control", "no-store")
		w.addHeaders(w.ResponseWriter.Header())
		w.ResponseWriter.WriteHeader(http.StatusOK)
	}
	_, _ = io.WriteString(w.ResponseWriter, filler)
	_ = http.NewResponseController(w.ResponseWriter).Flush()
	w.restartTimer()
}

func (w *writer) addHeaders(h http.Header) {
	if w.mark != "" {
		h.Set(w.mark, "1")
		h.Set("X-Accel-Buffering", "no")
	}
}

func (w *writer) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *writer) Header() http.Header {
	if w.header != nil {
		return w.header
	}
	return w.ResponseWriter.Header()
}

func (w *writer) WriteHeader(status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if status >= http.StatusOK || status == http.StatusSwitchingProtocols {
		w.begin(status)
	} else if w.earlyType == "" {
		w.ResponseWriter.WriteHeader(status)
	}
}

// begin sends the handler's status and header, unless that has been done.
func (w *writer) begin(status int) {
	if w.status != 0 || w.ended {
		return
	}
	w.status = status
	h := w.Header()
	w.addHeaders(h)
	switch {
	case !w.early:
		maps.Copy(w.ResponseWriter.Header(), w.header)
		w.ResponseWriter.WriteHeader(status)
	case w.earlyType == remote.LateType:
		_ = json.NewEncoder(w.ResponseWriter).Encode(remote.LateHead{Status: status, Header: h}) // fails only if the client has gone
	case status != http.StatusOK || !strings.HasPrefix(h.Get("Content-Type"), jsonType):
		w.aborted = true
		return
	}
	if w.events.begin(h) {
		w.restartTimer()
	}
}

func (w *writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.begin(http.StatusOK)
	if w.aborted {
		return 0, http.ErrAbortHandler
	}
	if w.events.active {
		w.events.observe(p)
		w.restartTimer()
	}
	return w.ResponseWriter.Write(p)
}

func (w *writer) Flush() { _ = w.FlushError() }

func (w *writer) FlushError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.begin(http.StatusOK)
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *writer) EnableFullDuplex() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return http.NewResponseController(w.ResponseWriter).EnableFullDuplex()
}

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.end()
	if w.webSocket {
		conn = newSocket(conn)
		if w.status != 0 { // otherwise this is httputil.ReverseProxy, which writes the handshake to the buffer and the frames to conn
			buffered.Writer.Reset(conn)
		}
	}
	return conn, buffered, nil
}

// afterBody returns a request that calls done when its body has arrived.
func afterBody(r *http.Request, done func()) *http.Request {
	if r.ContentLength == 0 {
		done()
		return r
	}
	var body io.Reader = eofReader{r.Body, sync.OnceFunc(done)}
	if size := int(r.ContentLength); size > 0 && size <= smallBody {
		ahead := bufio.NewReaderSize(body, size+1)
		if _, err := ahead.Peek(size + 1); err != io.EOF {
			panic(http.ErrAbortHandler) // the client has gone
		}
		body = ahead
	}
	copied := *r
	copied.Body = struct {
		io.Reader
		io.Closer
	}{body, r.Body}
	return &copied
}

type eofReader struct {
	io.Reader
	atEOF func()
}

func (r eofReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		r.atEOF()
	}
	return n, err
}
