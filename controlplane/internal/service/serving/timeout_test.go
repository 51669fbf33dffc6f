package serving

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"agentdrive/controlplane/internal/call"
)

func TestRequestTimeout(t *testing.T) {
	scenario(t, `{"runtime":{"image":"v1","minScale":1,"timeout":5}}`, func(f *fixture) {
		slow := func() (*httptest.ResponseRecorder, error) {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/slow", nil)
			r.Header.Set("X-Blaxel-Subject-Id", "user")
			return w, f.Serve("w", "a", w, r)
		}
		f.traffic(1, "v1")
		f.put(setImage, "v2") // keeps the timeout
		f.after(time.Minute, deployed, 1)
		start := time.Now()
		w, err := slow()
		refusal, ok := errors.AsType[*call.Refusal](err)
		if !ok || refusal.Status != http.StatusGatewayTimeout || w.Body.Len() > 0 || time.Since(start) != 5*time.Second {
			f.t.Errorf("got %q, %v after %v", w.Body, err, time.Since(start))
		}
		f.put(`{"runtime":{"timeout":0}}`)
		f.after(time.Minute, deployed, 1)
		if w, err := slow(); err != nil || w.Body.String() != "v2" {
			f.t.Errorf("without a timeout: %q, %v", w.Body, err)
		}
	})
}
