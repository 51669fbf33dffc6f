// Package upload issues URLs that accept one PUT without credentials. The URL is
// the credential: it is random, expires, and stops working after one successful
// upload. URLs do not survive a restart; clients then ask for a new one.
package upload

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

const (
	// Header is the response header that carries an upload URL.
	Header = "X-Blaxel-Upload-Url"
	// TTL is the time within which an upload must finish.
	TTL = 30 * time.Minute

	prefix = "/v0/uploads/"
)

// Param declares ?upload=true on a route.
var Param = api.Param{Name: "upload", Enum: []string{"true", "false"}, Doc: "Return an upload URL in the " + Header + " header"}

// Requested reports whether the client asked for an upload URL and has something to send.
func Requested(req *api.Request) bool {
	return strings.EqualFold(req.Query.Get(Param.Name), "true") && !reapplied(req)
}

// reapplied reports whether bl is applying the output of `bl get`, which has zero values
// that `bl deploy` does not send. If that output has the label x-blaxel-auto-generated, bl
// announces an upload and never sends one.
func reapplied(req *api.Request) bool {
	printed := req.Sent("spec.revision.stickySessionTtl") != nil || req.Sent("spec.vpc") != nil
	return printed && strings.HasPrefix(req.HTTP.UserAgent(), "blaxel/cli/")
}

// Receiver consumes an upload. Its error goes to the client, which may try again.
type Receiver func(ctx context.Context, body io.Reader) error

// Server tracks the URLs that it issued. The zero value is ready to use.
type Server struct {
	tickets sync.Map // token -> *ticket
}

type ticket struct {
	limit   int64
	expires time.Time
	receive Receiver
	claimed sync.Mutex // held during an upload, and for good after a successful one
}

// Issue adds a URL for an upload of at most limit bytes to the response to req.
func (s *Server) Issue(req *api.Request, limit int64, receive Receiver) {
	token := rand.Text()
	s.tickets.Store(token, &ticket{limit: limit, expires: time.Now().Add(TTL), receive: receive})
	time.AfterFunc(TTL, func() { s.tickets.Delete(token) })
	req.Header.Set(Header, req.Base+prefix+token)
}

// Wrap serves upload URLs and passes all other requests to next.
func (s *Server) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, ok := strings.CutPrefix(r.URL.Path, prefix)
		if !ok {
			next.ServeHTTP(w, r)
		} else if err := s.put(w, r, token); err != nil {
			api.WriteError(w, err)
		}
	})
}

func (s *Server) put(w http.ResponseWriter, r *http.Request, token string) error {
	if r.Method != http.MethodPut {
		w.Header().Set("Allow", http.MethodPut)
		return &api.Problem{Status: http.StatusMethodNotAllowed, Message: "upload URLs support only PUT"}
	}
	found, ok := s.tickets.Load(token)
	if !ok {
		return errs.E("", errs.NotExist, "this upload URL is unknown, expired or already used", nil).WithHint("deploy again")
	}
	t := found.(*ticket)
	tooLarge := &api.Problem{
		Status:  http.StatusRequestEntityTooLarge,
		Message: fmt.Sprintf("the upload exceeds %d MiB; list large files in .blaxelignore", t.limit>>20),
	}
	if r.ContentLength > t.limit {
		return tooLarge
	}
	if !t.claimed.TryLock() {
		return errs.E("", errs.Busy, "another upload to this URL is in flight", nil)
	}
	_ = http.NewResponseController(w).SetReadDeadline(t.expires) // only test recorders lack deadlines
	if err := t.receive(r.Context(), http.MaxBytesReader(w, r.Body, t.limit)); err != nil {
		t.claimed.Unlock()
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			return tooLarge
		}
		return err
	}
	s.tickets.Delete(token)
	return nil
}
