package upload

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
)

func TestURLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Server
		issue := func() string {
			req := &api.Request{Header: http.Header{}}
			s.Issue(req, 4, func(_ context.Context, body io.Reader) error {
				_, err := io.ReadAll(body)
				return err
			})
			return req.Header.Get(Header)
		}
		put := func(url string, body io.Reader, want int) {
			t.Helper()
			w := httptest.NewRecorder()
			s.Wrap(nil).ServeHTTP(w, httptest.NewRequest("PUT", url, body))
			if w.Code != want {
				t.Errorf("got %d %s, want %d", w.Code, w.Body, want)
			}
		}
		url, late := issue(), issue()
		put(url+"x", nil, 404)
		put(url, strings.NewReader("12345"), 413)
		put(url, io.MultiReader(strings.NewReader("12345")), 413) // of unknown length
		put(url, strings.NewReader("1234"), 200)
		put(url, nil, 404)
		time.Sleep(TTL + time.Second)
		put(late, nil, 404)
	})
}
