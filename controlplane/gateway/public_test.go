package gateway

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
)

type publicEcho struct{ echo }

func (publicEcho) Public(_ context.Context, _, name string) bool { return name == "open" }

func TestPublicWorkloads(t *testing.T) {
	g := &Gateway{Who: keys{}, Backends: map[string]Backend{"agents": publicEcho{}}}
	for _, tt := range []struct {
		path, credential   string
		status             int
		subject, forwarded string
	}{
		{"/ws/agents/closed", "", 401, "", ""},
		{"/ws/agents/open", "", 200, "", ""},
		{"/ws/agents/open", "good", 200, "u1", ""},
		{"/ws/agents/open", "the agent's own", 200, "", "the agent's own"},
		{"/other/agents/open", "good", 200, "", ""},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, tt.path, nil)
		r.Header = http.Header{"Authorization": {tt.credential}, "X-Blaxel-Subject-Id": {"forged"}}
		g.ServeHTTP(w, r)
		var seen got
		if err := json.Unmarshal(w.Body.Bytes(), &seen); err != nil || w.Code != tt.status || seen.Subject != tt.subject || seen.Keys != tt.forwarded {
			t.Errorf("%+v: %d %s", tt, w.Code, w.Body)
		}
	}
}
