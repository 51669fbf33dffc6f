package sandbox

import (
	"context"
	"net/http"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// The requests are those of the public clients, as they were recorded.
func TestThroughTheAPI(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	c := apitest.New(t, apitest.Admin, p.Service)
	made := c.Do(http.MethodPost, "/v0/sandboxes", `{"metadata":{"name":"s1","labels":{"env":"dev"},"externalId":"x-1"},
		"spec":{"region":"local","runtime":{"image":"blaxel/base-image:latest","memory":4096,"generation":"mk3","ttl":"24h",
		"ports":[{"target":3000,"protocol":"HTTP"}],"envs":[{"name":"K","value":"v"}]}}}`)
	if made.Status != 200 || made.JSON(t)["status"] != Deployed {
		t.Fatalf("%s", made.Body)
	}
	taken := c.Do(http.MethodPost, "/v0/sandboxes", `{"metadata":{"name":"s1"},"spec":{"runtime":{}}}`)
	if v := taken.JSON(t); taken.Status != 409 || v["code"] != "SANDBOX_ALREADY_EXISTS" || v["status_code"] != 409.0 || v["message"] == "" {
		t.Errorf("%s", taken.Body)
	}
	same := c.Do(http.MethodPost, "/v0/sandboxes?createIfNotExist=true", `{"metadata":{"name":"s1"},"spec":{"runtime":{}}}`)
	if same.Status != 200 || same.JSON(t)["spec"].(map[string]any)["runtime"].(map[string]any)["ttl"] != "24h" {
		t.Errorf("%s", same.Body)
	}
	first := h.only(t).ID
	seen := c.Do(http.MethodGet, "/v0/sandboxes/s1", nil).JSON(t)
	seen["spec"].(map[string]any)["runtime"].(map[string]any)["ttl"] = nil
	if a := c.Do(http.MethodPut, "/v0/sandboxes/s1",
		seen).JSON(t); a["spec"].(map[string]any)["runtime"].(map[string]any)["ttl"] != nil || h.only(t).ID != first {
		t.Errorf("%v", a)
	}
	seen["spec"].(map[string]any)["lifecycle"] = map[string]any{"expirationPolicies": []any{map[string]any{"type": "ttl-max-age",
		"value": "30m", "action": "delete"}}}
	if a := c.Do(http.MethodPut, "/v0/sandboxes/s1", seen).JSON(t); a["expiresIn"].(float64) < 1700 || h.only(t).ID != first {
		t.Errorf("%v", a)
	}
	page := c.Do(http.MethodGet, "/v0/sandboxes?limit=50&status=deployed,failed", nil).JSON(t)
	if len(page["data"].([]any)) != 1 || page["meta"].(map[string]any)["hasMore"] != false {
		t.Errorf("%v", page)
	}
	if a := c.Do(http.MethodGet, "/v0/sandboxes/by-external-id/x-1", nil); a.Status != 200 {
		t.Errorf("%s", a.Body)
	}
	if a := c.Do(http.MethodGet, "/v0/sandboxes/by-external-id/x-2", nil); a.Status != 404 || a.JSON(t)["code"] != 404.0 {
		t.Errorf("%s", a.Body)
	}
	if a := c.Do(http.MethodDelete, "/v0/sandboxes/s1", nil); a.Status != 200 || a.JSON(t)["status"] != Deleting {
		t.Errorf("%s", a.Body)
	}
}

func TestSlowCreation(t *testing.T) {
	h := newHost()
	h.starting = func(ctx context.Context, _ node.Spec) error {
		<-ctx.Done()
		return errs.E("", errs.Canceled, "", ctx.Err())
	}
	p := newPlane(t, h)
	c := apitest.New(t, apitest.Admin, p.Service)
	a := c.Do(http.MethodPost, "/v0/sandboxes", `{"metadata":{"name":"s1"}}`, "X-Blaxel-Creation-Timeout", "1", "Blaxel-Version", "2026-09-22")
	if a.Status != 408 || a.JSON(t)["code"] != codeTimeout {
		t.Errorf("%d %s", a.Status, a.Body)
	}
	if a := c.Do(http.MethodGet, "/v0/sandboxes/s1", nil); a.Status != 404 {
		t.Errorf("it remains: %s", a.Body)
	}
}
