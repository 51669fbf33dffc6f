// Package requestbody reads the bodies that a handler needs in memory, within one budget for the process.
package requestbody

import (
	"context"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"agentdrive/internal/errs"
)

// receiveTime lets the largest body, a model's 32 MiB, cross a link of 1 Mbit/s.
const receiveTime = 5 * time.Minute

var budget = semaphore.NewWeighted(512 << 20)

// ErrNoMemory says that other requests have used up the budget.
var ErrNoMemory error = errs.E("", errs.Unavailable, "the server holds too many request bodies; try again", nil)

// Read reads body, which is r's body behind a limit on its size. The bytes count from their arrival until r ends,
// so a client that announces a body and sends nothing takes no memory from others.
func Read(w http.ResponseWriter, r *http.Request, body io.Reader) ([]byte, error) {
	conn, charged := http.NewResponseController(w), &chargedReader{Reader: body}
	_ = conn.SetReadDeadline(time.Now().Add(receiveTime)) // only test recorders lack deadlines
	data, err := io.ReadAll(charged)
	if err != nil {
		budget.Release(charged.bytes)
		return nil, err
	}
	_ = conn.SetReadDeadline(time.Time{})
	context.AfterFunc(r.Context(), func() { budget.Release(charged.bytes) })
	return data, nil
}

type chargedReader struct {
	io.Reader
	bytes int64
}

// Read does not wait for the budget, because requests that each hold a part of it would wait for each other.
func (c *chargedReader) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	if !budget.TryAcquire(int64(n)) {
		return 0, ErrNoMemory
	}
	c.bytes += int64(n)
	return n, err
}
