package workspace_test

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/service/workspace"
	"agentdrive/controlplane/kernel"
)

const devKey = "adk_0123456789abcdefghij"

// world is the service behind real credentials.
type world struct {
	t *testing.T
	c *apitest.Client
}

func newWorld(t *testing.T) world {
	d, err := identity.Open(t.Context(), kernel.NewMemory())
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Grant(t.Context(), "main", "dev@localhost", devKey); err != nil {
		t.Fatal(err)
	}
	return world{t, apitest.New(t, d, &workspace.Service{Directory: d, Regions: []string{"local", "us-was-1"}})}
}

// do sends a request with a key and decodes the answer, which must have status.
func (w world) do(key string, status int, method, path string, body any) map[string]any {
	w.t.Helper()
	got := w.c.Do(method, path, body, "Authorization", "Bearer "+key)
	if got.Status != status {
		w.t.Fatalf("%s %s: %d %s, want %d", method, path, got.Status, got.Body, status)
	}
	var v any
	if err := json.Unmarshal(got.Body, &v); err != nil {
		w.t.Fatal(err)
	}
	if list, ok := v.([]any); ok {
		v = map[string]any{"list": list}
	}
	m, _ := v.(map[string]any)
	return m
}

func (w world) names(key, path, field string) (names []string) {
	w.t.Helper()
	for _, v := range w.do(key, 200, "GET", path, nil)["list"].([]any) {
		names = append(names, v.(map[string]any)[field].(string))
	}
	return names
}

func TestWorkspaces(t *testing.T) {
	w := newWorld(t)
	if got := w.do(devKey, 200, "GET", "/v0/workspaces/main", nil); got["id"] == "" || got["status"] != "ready" || got["displayName"] != "main" {
		t.Errorf("got %v", got)
	}
	w.do(devKey, 404, "GET", "/v0/workspaces/other", nil)
	w.do(devKey, 200, "POST", "/v0/workspaces", `{"name":"other","displayName":"The other"}`)
	w.do(devKey, 409, "POST", "/v0/workspaces", `{"name":"other"}`)
	w.do(devKey, 400, "POST", "/v0/workspaces", `{"name":"Other/one"}`)
	if got := w.names(devKey, "/v0/workspaces", "name"); !slices.Equal(got, []string{"main", "other"}) {
		t.Errorf("workspaces %v", got)
	}
	if got := w.do(devKey, 200, "PUT", "/v0/workspaces/other", `{"labels":{"a":"b"},"id":"mine"}`); got["displayName"] != "The other" || got["id"] == "mine" {
		t.Errorf("after the change: %v", got)
	}
	w.do(devKey, 409, "DELETE", "/v0/workspaces/other/leave", nil) // the only administrator
	if got := w.c.Do("POST", "/v0/workspaces/availability", `{"name":"other"}`,
		"Authorization", "Bearer "+devKey); strings.TrimSpace(string(got.Body)) != "false" {
		t.Errorf("got %s", got.Body)
	}
}

func TestUsers(t *testing.T) {
	w := newWorld(t)
	w.do(devKey, 400, "POST", "/v0/users", `{"email":"ann"}`)
	w.do(devKey, 200, "POST", "/v0/users", `{"email":"ann@example.org"}`)
	w.do(devKey, 409, "POST", "/v0/users", `{"email":"Ann@example.org"}`)
	if got := w.names(devKey, "/v0/users", "email"); len(got) != 2 {
		t.Errorf("users %v", got)
	}
	made := w.do(devKey, 200, "POST", "/v0/users/ann@example.org/api_keys", `{"name":"laptop","expires_in":"30d"}`)
	ann := made["apiKey"].(string)
	w.do(devKey, 400, "POST", "/v0/users/ann@example.org/api_keys", `{"expires_in":"soon"}`)

	// A member uses the workspace and own keys, and administrates nothing.
	if got := w.names(ann, "/v0/users/ann@example.org/api_keys", "name"); !slices.Equal(got, []string{"laptop"}) {
		t.Errorf("keys %v", got)
	}
	w.do(ann, 403, "GET", "/v0/users/dev@localhost/api_keys", nil)
	w.do(ann, 403, "POST", "/v0/users/dev@localhost/api_keys", `{}`)
	w.do(ann, 403, "POST", "/v0/users", `{"email":"bob@example.org"}`)
	w.do(ann, 403, "PUT", "/v0/users/ann@example.org", `{"role":"admin"}`)
	w.do(ann, 403, "PUT", "/v0/workspaces/main", `{"displayName":"Ann's"}`)

	w.do(devKey, 409, "PUT", "/v0/users/dev@localhost", `{"role":"member"}`)
	w.do(devKey, 200, "PUT", "/v0/users/ann@example.org", `{"role":"admin"}`)
	w.do(ann, 200, "PUT", "/v0/users/dev@localhost", `{"role":"member"}`)
	w.do(ann, 409, "DELETE", "/v0/users/ann@example.org", nil)
	w.do(ann, 200, "DELETE", "/v0/users/dev@localhost", nil)
	w.do(devKey, 401, "GET", "/v0/users", nil)
	w.do(ann, 200, "DELETE", "/v0/users/ann@example.org/api_keys/"+made["id"].(string), nil)
	w.do(ann, 401, "GET", "/v0/users", nil)
}

func TestServiceAccounts(t *testing.T) {
	w := newWorld(t)
	made := w.do(devKey, 200, "POST", "/v0/service_accounts", `{"name":"ci","client_id":"chosen"}`)
	id, secret := made["client_id"].(string), made["client_secret"].(string)
	if got := w.do(devKey, 200, "GET", "/v0/service_accounts", nil)["list"].([]any)[0].(map[string]any); got["client_id"] != id || got["client_secret"] != nil {
		t.Errorf("listed as %v", got)
	}
	login := func(path string, body any, headers ...string) (int, map[string]any) {
		got := w.c.Do("POST", path, body, headers...)
		return got.Status, got.JSON(t)
	}
	basic := "Basic " + base64.StdEncoding.EncodeToString([]byte(id+":"+secret))
	status, tokens := login("/oauth/token", `{"grant_type":"client_credentials"}`, "Authorization", basic)
	if status != 200 || len(tokens) != 4 || tokens["expires_in"] != 7200.0 {
		t.Fatalf("%d %v", status, tokens)
	}
	access := tokens["access_token"].(string)
	if _, err := jwt.Parse(access, func(*jwt.Token) (any, error) {
		return publicKey(t, w.do("", 200, "GET", "/.well-known/jwks.json", nil)), nil
	}); err != nil {
		t.Errorf("not signed by the published key: %v", err)
	}
	w.do(access, 200, "GET", "/v0/users", nil)
	w.do(access, 403, "POST", "/v0/service_accounts", `{"name":"more"}`)
	if status, _ := login("/v0/oauth/token", "grant_type=client_credentials&client_id="+id+"&client_secret="+secret,
		"Content-Type", "application/x-www-form-urlencoded"); status != 200 {
		t.Errorf("as a form: %d", status)
	}
	if status, got := login("/v0/oauth/token", map[string]any{
		"grant_type": "refresh_token", "refresh_token": tokens["refresh_token"], "device_code": "", "client_id": "blaxel",
	}); status != 200 || len(got) != 4 {
		t.Errorf("refreshed: %d %v", status, got)
	}
	for body, want := range map[string]string{
		`{"grant_type":"client_credentials","client_id":"x","client_secret":"y"}`: "invalid_client",
		`{"grant_type":"refresh_token","refresh_token":"a.b.c"}`:                  "invalid_grant",
		`{}`: "unsupported_grant_type",
	} {
		if status, got := login("/oauth/token", body); status != 400 || got["error"] != want {
			t.Errorf("%s: %d %v", body, status, got)
		}
	}

	key := w.do(devKey, 200, "POST", "/v0/service_accounts/"+id+"/api_keys", `{"name":"k"}`)["apiKey"].(string)
	w.do(key, 200, "GET", "/v0/workspaces", nil)

	one := "/v0/service_accounts/" + id
	w.do(key, 403, "PUT", one, `{"role":"admin"}`)
	w.do(devKey, 400, "PUT", one, `{"role":"workload"}`)
	if got := w.do(devKey, 200, "PUT", one, `{"role":"admin"}`); got["role"] != "admin" || got["name"] != "ci" {
		t.Errorf("with another role: %v", got)
	}
	w.do(key, 200, "PUT", one, `{"name":"builds"}`)
	if got := w.do(key, 200, "PUT", one, `{"role":"member"}`); got["role"] != "member" || got["name"] != "builds" {
		t.Errorf("with the old role: %v", got)
	}
	w.do(key, 403, "PUT", one, `{"role":"admin"}`)
	w.do(devKey, 200, "DELETE", one, nil)
	w.do(key, 401, "GET", "/v0/workspaces", nil)
	w.do(access, 401, "GET", "/v0/workspaces", nil)
}

func TestDeviceLogin(t *testing.T) {
	w := newWorld(t)
	started := w.do("", 200, "POST", "/v0/login/device", `{"client_id":"blaxel","scope":"offline_access"}`)
	ask := map[string]any{"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "client_id": "blaxel", "device_code": started["device_code"]}
	if got := w.do("", 400, "POST", "/v0/oauth/token", ask); got["error"] != "authorization_pending" {
		t.Errorf("got %v", got)
	}
	page := func(method, path string, body any) string {
		got := w.c.Do(method, path, body, "Content-Type", "application/x-www-form-urlencoded")
		if got.Status != 200 || got.Header.Get("Content-Type") != "text/html; charset=utf-8" {
			t.Fatalf("%s %s: %d %s", method, path, got.Status, got.Body)
		}
		return string(got.Body)
	}
	at := started["verification_uri_complete"].(string)
	if got := page("GET", at, nil); !strings.Contains(got, started["user_code"].(string)) {
		t.Errorf("the page has no code: %s", got)
	}
	if got := page("GET", "/v0/login/device?user_code=%22%3E%3Cscript%3E", nil); strings.Contains(got, "<script>") {
		t.Error("the page runs what is in its address")
	}
	code := "user_code=" + started["user_code"].(string)
	if got := page("POST", "/v0/login/device/let-in", code+"&key=wrong"); !strings.Contains(got, "Invalid API key") {
		t.Errorf("with a wrong key: %s", got)
	}
	if got := page("POST", "/v0/login/device/let-in", code+"&key="+devKey); !strings.Contains(got, "dev@localhost") {
		t.Errorf("with the right key: %s", got)
	}
	tokens := w.do("", 200, "POST", "/oauth/token", ask)
	w.do(tokens["access_token"].(string), 200, "GET", "/v0/workspaces", nil)
	if got := w.do("", 400, "POST", "/oauth/token", ask); got["error"] != "expired_token" {
		t.Errorf("used twice: %v", got)
	}
}

func TestPlaces(t *testing.T) {
	w := newWorld(t)
	if got := w.names(devKey, "/v0/locations", "region"); !slices.Equal(got, []string{"local", "us-was-1"}) {
		t.Errorf("locations %v", got)
	}
	if got := w.do("", 200, "GET", "/v0/configuration", nil); got["detectedRegion"] != "local" {
		t.Errorf("got %v", got)
	}
	if got := w.do("", 200, "GET", "/v0/.well-known/openid-configuration", nil); got["token_endpoint"] != "http://example.com/v0/oauth/token" {
		t.Errorf("got %v", got)
	}
}

func publicKey(t *testing.T, set map[string]any) ed25519.PublicKey {
	t.Helper()
	x, err := base64.RawURLEncoding.DecodeString(set["keys"].([]any)[0].(map[string]any)["x"].(string))
	if err != nil {
		t.Fatal(err)
	}
	return x
}
