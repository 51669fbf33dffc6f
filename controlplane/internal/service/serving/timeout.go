package serving

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"agentdrive/controlplane/internal/call"
)

// requestTimeout is that of the active revision, or 0.
func requestTimeout(r *resource) time.Duration {
	return time.Duration(r.Spec.revision(current(r).Active).Timeout) * time.Second
}

// withTimeout ends a request after a limit, unless that is 0. A response that has begun is cut short.
func withTimeout(limit time.Duration, w http.ResponseWriter, r *http.Request, send func(http.ResponseWriter, *http.Request) error) error {
	if limit == 0 {
		return send(w, r)
	}
	ctx, cancel := context.WithTimeout(r.Context(), limit)
	defer cancel()
	filter := &lateFilter{ResponseWriter: w, ctx: ctx}
	err := send(filter, r.WithContext(ctx))
	if filter.late() && r.Context().Err() == nil {
		return &call.Refusal{
			Status: http.StatusGatewayTimeout, Code: "WORKLOAD_TIMEOUT",
			Message: fmt.Sprintf("no response within the timeout of %v", limit), Action: "raise runtime.timeout, or look at the logs",
		}
	}
	return err
}

// lateFilter discards a response that begins after the deadline: it is the proxy's own complaint.
type lateFilter struct {
	http.ResponseWriter
	ctx   context.Context
	begun bool
}

func (f *lateFilter) late() bool { return !f.begun && f.ctx.Err() == context.DeadlineExceeded }

func (f *lateFilter) Unwrap() http.ResponseWriter { return f.ResponseWriter }

func (f *lateFilter) WriteHeader(status int) {
	if !f.late() {
		f.begun = f.begun || status >= http.StatusOK
		f.ResponseWriter.WriteHeader(status)
	}
}

func (f *lateFilter) Write(p []byte) (int, error) {
	if f.late() {
		return len(p), nil
	}
	f.begun = true
	return f.ResponseWriter.Write(p)
}

// Hijack begins a response of another protocol.
func (f *lateFilter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	f.begun = true
	return http.NewResponseController(f.ResponseWriter).Hijack()
}
