package serving

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/internal/secrets"
	"agentdrive/internal/errs"
)

// receiver records callbacks, and rejects the first.
type receiver chan *http.Request

func (c receiver) RoundTrip(r *http.Request) (*http.Response, error) {
	c <- r
	if len(c) == 1 {
		return nil, io.EOF
	}
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func (f *fixture) enqueue(path, body string) error {
	r := httptest.NewRequest(http.MethodPost, path+"?async=true", strings.NewReader(body))
	r.Header.Set("X-Blaxel-Subject-Id", "user")
	return f.Serve("w", "a", httptest.NewRecorder(), r)
}

func (f *fixture) wantLogged(text string, want int) {
	f.t.Helper()
	lines, err := f.Logs(f.t.Context(), "w", "a")
	if got := strings.Count(fmt.Sprint(lines), text); got != want {
		f.t.Errorf("%q is logged %d times, want %d; %v", text, got, want, err)
	}
}

func TestAsyncSurvivesRestarts(t *testing.T) {
	scenario(t, plain, func(f *fixture) {
		const spec = `{"triggers":[{"type":"http-async","configuration":{"retry":2,"callbackUrl":"https://receiver.test"}}]}`
		got := make(receiver, 10)
		f.queue.callbacks = got
		shownSecret := func() string {
			reply, err := f.update(f.t.Context(), f.request(spec))
			f.must(err)
			return reply.(Deployment).Spec.Triggers[0].Configuration.CallbackSecret
		}
		mac := hmac.New(sha256.New, []byte(shownSecret()))
		if shownSecret() != secrets.Mask {
			f.t.Error("the secret was shown twice")
		}
		f.must(f.enqueue("/", ""))
		time.Sleep(500 * time.Millisecond)
		f.restart() // during the request
		time.Sleep(2 * time.Second)
		f.restart() // between two attempts at the callback
		time.Sleep(time.Minute)
		f.wantLogged("status 200", 1)
		if len(got) != 2 {
			f.t.Fatalf("%d callbacks", len(got))
		}
		callback := <-got
		body, _ := io.ReadAll(io.TeeReader(callback.Body, mac))
		if !strings.Contains(string(body), `"response_body":"v1"`) || callback.Header.Get("X-Blaxel-Signature") != fmt.Sprintf("sha256=%x", mac.Sum(nil)) {
			f.t.Errorf("callback: %v %s", callback.Header, body)
		}
		f.must(f.enqueue("/abort", ""))
		time.Sleep(time.Minute)
		f.wantLogged("status 502", 3)
	})
}

func TestAsyncLimits(t *testing.T) {
	scenario(t, plain, func(f *fixture) {
		if err := f.enqueue("/", strings.Repeat("x", maxAsyncBody+1)); !errs.Is(err, errs.Invalid) {
			f.t.Errorf("large body: %v", err)
		}
		for range maxQueued {
			f.must(f.enqueue("/", ""))
		}
		if err := f.enqueue("/", ""); !errs.Is(err, errs.Busy) {
			f.t.Errorf("full queue: %v", err)
		}
		time.Sleep(5 * time.Minute)
		f.wantLogged("status 200", maxQueued)
		f.must(f.enqueue("/", strings.Repeat("x", maxAsyncBody)))
	})
}

func TestCallbacksStayOffTheHost(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("reached the host") }))
	defer server.Close()
	_, dialErr := callbackTransport(nil).RoundTrip(httptest.NewRequest(http.MethodPost, server.URL, nil))
	for _, err := range []error{dialErr, callbackGuard(nil).CheckURL(server.URL)} {
		if !strings.Contains(fmt.Sprint(err), "local or private") {
			t.Errorf("got %v", err)
		}
	}
}

func TestOperatorAllowsOneCallbackAddress(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	policy := callbackGuard([]netip.AddrPort{netip.MustParseAddrPort(server.Listener.Addr().String())})
	res, err := callbackTransport(policy.Allowed).RoundTrip(httptest.NewRequest(http.MethodPost, server.URL, nil))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if allowed, refused := policy.CheckURL(server.URL), policy.CheckURL(other.URL); allowed != nil || refused == nil {
		t.Errorf("the allowed port: %v; another port: %v", allowed, refused)
	}
}
