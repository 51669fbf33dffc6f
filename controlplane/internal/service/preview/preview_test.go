package preview

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// fixture is also the sandboxes. They echo requests, and never answer /open.
type fixture struct {
	*apitest.Client
	t       *testing.T
	service *Service
	life    string
}

func (f *fixture) UID(_ context.Context, _, name string) (string, error) { return name + f.life, nil }

func (f *fixture) ServeUID(_, name, uid string, w http.ResponseWriter, r *http.Request) error {
	if uid != name+f.life {
		return errs.E("", errs.NotExist, "sandbox not found", nil)
	}
	if strings.HasSuffix(r.URL.Path, "/open") {
		<-r.Context().Done()
	}
	w.WriteHeader(http.StatusOK)
	fmt.Fprint(w, r.URL.RequestURI(), " ", r.Header)
	return nil
}

func scenario(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, service: &Service{Config: Config{Records: kernel.NewMemory()}}}
		f.restart()
		test(f)
	})
}

func (f *fixture) restart() {
	f.service = New(Config{
		Records: f.service.Records, Sandboxes: f, Domains: []string{"preview.localhost", "apps.test"}, Key: []byte("key"),
		Gateway: func(string) string { return "http://127.0.0.1:7401" }, Fail: api.WriteError,
		IsCredential: func(r *http.Request) bool { return identity.Credential(r) == "platform" },
	})
	f.Client = apitest.New(f.t, apitest.Admin, f.service)
}

const previews = "/v0/sandboxes/box/previews"

func call[T any](f *fixture, method, path, body string) (out T) {
	f.t.Helper()
	if got := f.Do(method, path, body); got.Status != http.StatusOK || json.Unmarshal(got.Body, &out) != nil {
		f.t.Fatalf("%s %s: %d %s", method, path, got.Status, got.Body)
	}
	return out
}

func (f *fixture) create(name, spec string) (url string) {
	f.t.Helper()
	return call[Preview](f, "POST", previews, `{"metadata": {"name": "`+name+`"}, "spec": `+spec+`}`).Spec.URL
}

func (f *fixture) token(preview string, life time.Duration) string {
	body := `{"metadata": {"name": ""}, "spec": {"expiresAt": "` + time.Now().Add(life).Format(time.RFC3339) + `"}}`
	return call[PreviewToken](f, "POST", previews+"/"+preview+"/tokens", body).Spec.Token
}

// get checks the status of a request with headers, which are names and values in turn.
func (f *fixture) get(url string, status int, headers ...string) *httptest.ResponseRecorder {
	f.t.Helper()
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, url, nil)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	f.service.Wrap(nil).ServeHTTP(w, r)
	if w.Code != status {
		f.t.Errorf("%s %v: %d %s; want %d", url, headers, w.Code, w.Body, status)
	}
	return w
}

func TestPrivatePreview(t *testing.T) {
	scenario(t, func(f *fixture) {
		url, other := f.create("a", `{"port": 3000}`), f.create("b", `{"port": 3000}`)
		token := f.token("a", time.Hour)
		f.restart()
		f.get(url+"/", 401)
		f.get(other+"/", 401, tokenHeader, token)
		f.get(url+"/", 200, tokenHeader, token)
		page := f.get(url+"/a%2Fb?x=%31&bl_preview_token="+token+"&token=platform", 200,
			"Authorization", "Bearer platform", "X-Blaxel-Authorization", "Bearer platform", "Cookie", "bl_preview_token=old; app=1")
		if got, want := page.Body.String(), "/port/3000/a%2Fb?x=%31 map[Cookie:[app=1]]"; got != want {
			f.t.Errorf("the application saw %s, want %s", got, want)
		}
		cookie, _, _ := strings.Cut(page.Header().Get("Set-Cookie"), ";")
		if got := f.get(url+"/", 200, "Cookie", cookie, "Origin", url, "Authorization", "Bearer own").Body.String(); !strings.Contains(got, "Bearer own") {
			f.t.Errorf("the application lost its own credential: %s", got)
		}
		f.get(url+"/", 401, "Cookie", cookie, "Origin", other)
		f.get(url+"/", 401, "Cookie", cookie, "Sec-Fetch-Site", "same-site", "Sec-Fetch-Mode", "no-cors")
		time.Sleep(time.Hour)
		f.get(url+"/", 401, "Cookie", cookie)
	})
}

func TestConnectionsEndWithAccess(t *testing.T) {
	scenario(t, func(f *fixture) {
		url := f.create("a", `{"port": 443}`)
		lasts := func(token string, want time.Duration) {
			f.t.Helper()
			start := time.Now()
			if w := f.get(url+"/open?bl_preview_token="+token, 200); time.Since(start) != want || w.Header().Get("Set-Cookie") != "" {
				f.t.Errorf("open for %v, want %v; headers %v", time.Since(start), want, w.Header())
			}
		}
		time.AfterFunc(time.Second, func() { f.token("a", time.Hour) })
		lasts(f.token("a", time.Minute), time.Minute)
		token := f.token("a", time.Hour)
		time.AfterFunc(time.Second, func() { call[PreviewTokenDeleted](f, "DELETE", previews+"/a/tokens/"+token, "") })
		lasts(token, time.Second)
		f.get(url+"/", 401, tokenHeader, token)
		time.AfterFunc(time.Second, func() { call[Preview](f, "DELETE", previews+"/a", "") })
		lasts(f.token("a", time.Hour), time.Second)
	})
}

func TestHostsAndLifetime(t *testing.T) {
	scenario(t, func(f *fixture) {
		const spec = `{"port": 3000, "public": true, "prefixUrl": "App", "ttl": "1h", "requestHeaders": {"a": "1"}, "responseHeaders": {"b": "2"}}`
		url := f.create("a", spec)
		if w := f.get(url+"/", 200); !strings.HasPrefix(url, "http://app-w-") || !strings.Contains(w.Body.String(), "A:[1]") || w.Header().Get("B") != "2" {
			f.t.Errorf("%s: %s %v", url, w.Body, w.Header())
		}
		f.life = "2" // a later sandbox of the same name
		f.get(url+"/", 404)
		if again := f.create("a", spec); again != url {
			f.t.Errorf("the URL changed from %s to %s", url, again)
		}
		const custom = `{"port": 3000, "public": true, "customDomain": "Shop.apps.test"}`
		f.get(f.create("shop", custom)+"/", 200)
		if got := f.Do("POST", "/v0/sandboxes/other/previews", `{"metadata": {"name": "a"}, "spec": `+custom+`}`); got.Status != http.StatusConflict {
			f.t.Errorf("a second preview on the host: %s", got.Body)
		}
		call[Preview](f, "PUT", previews+"/shop", `{"spec": {"port": 3000}}`)
		f.get("http://shop.apps.test/", 404)

		ctx, cancel := context.WithTimeout(f.t.Context(), 2*time.Hour)
		defer cancel()
		f.service.Run(ctx)
		f.get(url+"/", 404)
		for _, want := range []int{1, 0} {
			if left, err := f.service.Records.List(f.t.Context(), "", "", 0); err != nil ||
				len(left) != want || f.service.RemoveAll(f.t.Context(), "box2") != nil {
				f.t.Errorf("%d records are left, want %d; %v", len(left), want, err)
			}
		}
	})
}

func TestRefusals(t *testing.T) {
	scenario(t, func(f *fixture) {
		for spec, want := range map[string]string{
			`{"port": 80}`:                                         "reserved",
			`{"port": 8080, "public": true}`:                       "let anyone run commands",
			`{"port": 1, "prefixUrl": "a.b"}`:                      "prefixUrl",
			`{"port": 1, "customDomain": "example.test"}`:          "verified custom domain",
			`{"port": 1, "expires": "1999-01-01"}`:                 "future",
			`{"port": 1, "responseHeaders": {"a": "1\r\nb: 2"}}`:   "invalid character",
			`{"port": 1, "requestHeaders": {"content-length":""}}`: "reserved",
		} {
			if got := f.Do("POST", previews, `{"metadata": {"name": "a"}, "spec": `+spec+`}`); got.Status != 400 || !strings.Contains(string(got.Body), want) {
				f.t.Errorf("%s: %d %s; want %q", spec, got.Status, got.Body, want)
			}
		}
	})
}
