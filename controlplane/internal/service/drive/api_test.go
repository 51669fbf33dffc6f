package drive

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/internal/errs"
)

// The requests are those of the public clients, as they were recorded.
func TestThroughTheAPI(t *testing.T) {
	f := setup(t)
	c := apitest.New(t, apitest.Admin, f)
	for i := range 5 {
		body := fmt.Sprintf(`{"metadata":{"name":"d%d","displayName":"d%d","labels":{"n":"%d"},`+
			`"externalId":"e%d"},"spec":{"region":"us-was-1","permissions":null}}`, i, i, i, i)
		if a := c.Do(http.MethodPost, "/v0/drives", body); a.Status != 200 {
			t.Fatalf("%s", a.Body)
		}
	}
	again := c.Do(http.MethodPost, "/v0/drives", `{"metadata":{"name":"d1"},"spec":{}}`)
	if again.Status != 409 || again.JSON(t)["code"] != 409.0 {
		t.Errorf("taken: %s", again.Body)
	}
	if a := c.Do(http.MethodPost, "/v0/drives", `{}`); a.Status != 400 {
		t.Errorf("nothing said: %d %s", a.Status, a.Body)
	}

	// A client reads, changes one thing, and sends everything back.
	seen := c.Do(http.MethodGet, "/v0/drives/d1", nil).JSON(t)
	seen["metadata"].(map[string]any)["displayName"] = "Other"
	seen["spec"].(map[string]any)["permissions"] = []any{map[string]any{"labels": map[string]any{"a": "b"}, "mode": "read"}}
	if a := c.Do(http.MethodPut, "/v0/drives/d1", seen); a.Status != 200 {
		t.Fatalf("%s", a.Body)
	}
	// Another leaves out what it does not change.
	now := c.Do(http.MethodPut, "/v0/drives/d1", `{"metadata":{"name":"d1","labels":{"x":"y"}},"spec":{"region":"us-was-1"}}`).JSON(t)
	meta, spec := now["metadata"].(map[string]any), now["spec"].(map[string]any)
	if meta["displayName"] != "Other" || meta["externalId"] != "e1" || len(spec["permissions"].([]any)) != 1 || len(meta["labels"].(map[string]any)) != 1 {
		t.Errorf("%v", now)
	}
	if a := c.Do(http.MethodPut, "/v0/drives/d1",
		`{"metadata":{"name":"d1"},"spec":{"permissions":[]}}`).JSON(t); a["spec"].(map[string]any)["permissions"] != nil {
		t.Errorf("permissions stay: %v", a)
	}

	var names []any
	cursor := ""
	for {
		page := c.Do(http.MethodGet, "/v0/drives?limit=2&sort=name:asc&cursor="+cursor, nil).JSON(t)
		for _, d := range page["data"].([]any) {
			names = append(names, d.(map[string]any)["metadata"].(map[string]any)["name"])
		}
		next, more := page["meta"].(map[string]any)["nextCursor"].(string)
		if !more || next == "" {
			break
		}
		cursor = next
	}
	if fmt.Sprint(names) != "[d0 d1 d2 d3 d4]" {
		t.Errorf("%v", names)
	}
	if a := c.Do(http.MethodGet, "/v0/drives/by-external-id/e3", nil).JSON(t); a["metadata"].(map[string]any)["name"] != "d3" {
		t.Errorf("%v", a)
	}
	if a := c.Do(http.MethodGet, "/v0/drives/by-external-id/e9", nil); a.Status != 404 || a.JSON(t)["code"] != 404.0 {
		t.Errorf("%s", a.Body)
	}
	token := c.Do(http.MethodPost, "/v0/drives/d3/access-token", nil)
	text, ok := token.JSON(t)["access_token"].(string)
	if token.Status != 200 || !ok || token.JSON(t)["expires_in"] != 7200.0 {
		t.Errorf("%s", token.Body)
	}
	asked := httptest.NewRequest(http.MethodGet, "/", nil)
	asked.Header.Set("Authorization", "Bearer "+text)
	if who, err := f.directory.Authenticate(asked, ""); !errs.Is(err, errs.Refused) {
		t.Errorf("a drive's token opens the API for %+v: %v", who, err)
	}
	if a := c.Do(http.MethodPost, "/v0/drives/d9/access-token", nil); a.Status != 404 {
		t.Errorf("%s", a.Body)
	}
	if a := c.Do(http.MethodGet, "/v0/drives/jwks.json", nil).JSON(t); len(a["keys"].([]any)) != 1 {
		t.Errorf("%v", a)
	}
	if a := c.Do(http.MethodDelete, "/v0/drives/d1", nil); a.Status != 200 || a.JSON(t)["name"] != "d1" {
		t.Errorf("%s", a.Body)
	}
	if a := c.Do(http.MethodGet, "/v0/drives/d1", nil); a.Status != 404 {
		t.Errorf("%s", a.Body)
	}
}
