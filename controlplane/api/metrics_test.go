package api_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/api/apitest"
	"agentdrive/internal/obs"
)

// Metrics are for administrators.
func TestMetrics(t *testing.T) {
	mounts := func(context.Context) ([]obs.Sample, error) {
		return []obs.Sample{{Name: "of_a_mount", Help: "help", Value: 7}}, nil
	}
	for _, test := range []struct {
		who    api.Authenticator
		token  string
		path   string
		status int
		text   string
	}{
		{who{}, "", "/metrics", 401, "missing"},
		{who{}, "member", "/metrics", 403, "administrators"},
		{who{}, "member", "/metrics/mounts", 403, "administrators"},
		{apitest.Admin, "", "/metrics", 200, `agentdrive_api_requests_total{operation="ListToys",outcome="ok"} 0`},
		{apitest.Admin, "", "/metrics/mounts", 200, "\nof_a_mount 7\n"},
		{apitest.Admin, "", "/metrics/other", 404, "no such route"},
	} {
		s, err := api.New(api.Options{Who: test.who, Mounts: mounts}, newToys())
		if err != nil {
			t.Fatal(err)
		}
		r, w := httptest.NewRequest("GET", test.path, nil), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer "+test.token)
		s.ServeHTTP(w, r)
		if w.Code != test.status || !strings.Contains(w.Body.String(), test.text) {
			t.Errorf("%s as %q: %d %s", test.path, test.token, w.Code, w.Body)
		}
	}
}
