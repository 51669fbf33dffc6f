package api

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

type streamService struct {
	size int
	err  error
}

func (s streamService) Routes() []Route {
	return []Route{{Method: http.MethodGet, Path: "/s", ID: "GetStream", Doc: "Stream.", Access: Public, Reply: Stream(nil),
		Do: func(context.Context, *Request) (any, error) {
			return Stream(func(w io.Writer) error {
				if _, err := io.WriteString(w, strings.Repeat("x", s.size)); err != nil {
					return err
				}
				return s.err
			}), nil
		}}}
}

func TestAFailedStreamNeverLooksWhole(t *testing.T) {
	failure := errs.E("", errs.NotExist, "gone", nil)
	for service, want := range map[streamService]struct {
		status int
		cut    bool
	}{{3 * streamBuffer, nil}: {200, false}, {10, failure}: {404, false}, {3 * streamBuffer, failure}: {200, true}} {
		handler, err := New(Options{}, service)
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewServer(handler)
		defer server.Close()
		response, err := http.Get(server.URL + "/v0/s")
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode != want.status || (err != nil) != want.cut || service.err == nil && len(body) != service.size {
			t.Errorf("%v: status %d, %d bytes, %v", service, response.StatusCode, len(body), err)
		}
	}
}
