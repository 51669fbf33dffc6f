package platform

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/node"
)

func TestCredentialsOfVirtualMachines(t *testing.T) {
	p, h, base := start(t)
	h.isolation = node.IsolationVM
	callers, secret := map[string]node.Caller{"outside": {}}, ""
	for _, name := range []string{"source", "fork", "other"} {
		if status, body := request(t, http.MethodPost, base+"/sandboxes", `{"metadata":{"name":"`+name+`"}}`); status != http.StatusOK {
			t.Fatal(body)
		}
	}
	h.mu.Lock()
	for _, spec := range h.runs {
		callers[spec.Name] = node.Caller{ID: spec.ID, Name: spec.Name}
		for _, e := range spec.Env {
			if spec.Name == "source" && e.Name == "BL_CLIENT_CREDENTIALS" {
				_, secret, _ = strings.Cut(decode(t, e.Value), ":")
			}
		}
	}
	h.mu.Unlock()
	source := callers["source"].ID
	callers["fork"] = node.Caller{ID: callers["fork"].ID, Name: "fork", Ancestors: []string{source}}
	from := func(name string) context.Context {
		return context.WithValue(t.Context(), http.LocalAddrContextKey, callers[name])
	}
	tokens, err := p.Directory.Login(from("source"), "", source, secret)
	if err != nil {
		t.Fatal(err)
	}
	bucketToken, err := p.Directory.BucketToken(t.Context(),
		identity.Principal{Kind: identity.Workload, ID: source, Name: "source", Workspace: "w", Place: "sandboxes/source"}, identity.Bucket{Name: "d"}, "")
	if err != nil {
		t.Fatal(err)
	}

	restAPI, _ := p.Handlers()
	// actsAs returns the sandbox that a token may get, which is only its own.
	actsAs := func(ctx context.Context, token string) (names string) {
		for _, name := range []string{"source", "fork", "other"} {
			r, w := httptest.NewRequestWithContext(ctx, http.MethodGet, base+"/sandboxes/"+name, nil), httptest.NewRecorder()
			r.Header.Set("Authorization", "Bearer "+token)
			restAPI.ServeHTTP(w, r)
			if w.Code == http.StatusOK {
				names += name
			}
		}
		return names
	}
	check := func(want map[string]string) {
		t.Helper()
		for caller, name := range want {
			ctx := from(caller)
			login, _ := p.Directory.Login(ctx, "", source, secret)
			refreshed, _ := p.Directory.Refresh(ctx, "", tokens.Refresh)
			for kind, token := range map[string]string{"secret": secret, "access token": tokens.Access, "login": login.Access, "refresh": refreshed.Access} {
				if got := actsAs(ctx, token); got != name {
					t.Errorf("from %s, the source's %s stands for %q, want %q", caller, kind, got, name)
				}
			}
			if who, _, err := p.Directory.CheckBucketToken(ctx, bucketToken); who.Name != name {
				t.Errorf("from %s, the source's S3 token stands for %q, want %q: %v", caller, who.Name, name, err)
			}
		}
	}
	check(map[string]string{"source": "source", "fork": "fork", "other": "", "outside": ""})
	callers["ended fork"] = node.Caller{ID: "gone-1", Name: "gone", Ancestors: []string{source}}
	check(map[string]string{"ended fork": ""})
	if status, body := request(t, http.MethodDelete, base+"/sandboxes/source", ""); status != http.StatusOK {
		t.Fatal(body)
	}
	check(map[string]string{"source": "", "fork": "fork"})
}
