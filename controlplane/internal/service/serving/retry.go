package serving

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"net/http"
	"time"

	"agentdrive/controlplane/internal/requestbody"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	maxRetriedBody = 1 << 20
	retryPause     = 100 * time.Millisecond
)

// withRetries repeats a request that gets a 5xx status. A request whose body is
// large or of unknown length, or that upgrades the connection, is sent once.
func withRetries(retries int, w http.ResponseWriter, r *http.Request, send func(http.ResponseWriter, *http.Request) error) error {
	if retries == 0 || r.ContentLength < 0 || r.ContentLength > maxRetriedBody || r.Header.Get("Upgrade") != "" {
		return send(w, r)
	}
	body, err := requestbody.Read(w, r, r.Body)
	if errors.Is(err, requestbody.ErrNoMemory) {
		return errs.E("", errs.Busy, "", err)
	} else if err != nil {
		return errs.Invalidf("the request body is incomplete")
	}
	for ; ; retries-- {
		attempt := r.Clone(r.Context())
		attempt.Body = io.NopCloser(bytes.NewReader(body))
		if retries == 0 {
			return send(w, attempt)
		}
		filter := &failureFilter{client: w, header: http.Header{}}
		if err := send(filter, attempt); err != nil || !filter.failed || retry.Sleep(r.Context(), retryPause) != nil {
			return err
		}
	}
}

// failureFilter discards a response with a 5xx status, and passes on others.
type failureFilter struct {
	client http.ResponseWriter
	header http.Header
	failed bool
}

func (f *failureFilter) Header() http.Header { return f.header }

func (f *failureFilter) WriteHeader(status int) {
	if f.failed = status >= http.StatusInternalServerError; !f.failed && status >= http.StatusOK {
		maps.Copy(f.client.Header(), f.header)
		f.header = f.client.Header() // for trailers
		f.client.WriteHeader(status)
	}
}

func (f *failureFilter) Write(p []byte) (int, error) {
	if f.failed {
		return len(p), nil
	}
	return f.client.Write(p)
}

// FlushError is for http.ResponseController.
func (f *failureFilter) FlushError() error {
	if f.failed {
		return nil
	}
	return http.NewResponseController(f.client).Flush()
}
