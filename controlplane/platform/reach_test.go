package platform

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/identity"
)

func TestLabelsAllowCallsFromAndToSandboxes(t *testing.T) {
	s := newFullSite(t)
	for _, place := range []string{"sandboxes/from", "sandboxes/to", "agents/a", "agents/ab", "jobs/etl-1"} {
		kinds, name, _ := strings.Cut(place, "/")
		s.do("POST", "/"+kinds, fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"runtime": {"image": "blaxel/base-image"}}}`, name))
		s.get("/" + place)
	}
	running, err := workloads{s.p}.Running(t.Context(), "w")
	s.must(err)
	tokens := map[string]string{}
	for _, w := range running {
		place := map[string]string{"sandbox": "sandboxes/", "agent": "agents/"}[w.Type] + w.Name
		tokens[w.Name], err = s.p.Directory.WorkloadToken(identity.WorkloadIdentity{ID: w.ID, Workspace: "w", Place: place, Name: w.Name}, "", time.Hour)
		s.must(err)
	}
	want := func(status int, caller string, requests ...string) {
		t.Helper()
		for _, request := range requests {
			method, path, _ := strings.Cut(request, " ")
			req, w := httptest.NewRequest(method, path, strings.NewReader("{}")), httptest.NewRecorder()
			req.Header.Set("Authorization", "Bearer "+tokens[caller])
			if strings.HasPrefix(path, "/v0/") {
				s.p.api.ServeHTTP(w, req)
			} else {
				s.p.run.ServeHTTP(w, req)
			}
			if w.Code != status {
				t.Errorf("%s: %s: want %d, got %d %s", caller, request, status, w.Code, w.Body)
			}
		}
	}
	const labels = `{"metadata": {"labels": {%q: %q}}, "spec": {}}`
	outward := []string{"GET /v0/agents/a", "POST /w/agents/a", "GET /v0/jobs/etl-1/executions"}
	inward := []string{"GET /v0/sandboxes/to", "POST /w/sandboxes/to/process"}
	want(403, "from", outward...)
	want(403, "a", inward...)

	s.do("PUT", "/sandboxes/from", fmt.Sprintf(labels, "agentdrive-calls", "agents/a, jobs/etl-*,models/none"))
	s.do("PUT", "/sandboxes/to", fmt.Sprintf(labels, "agentdrive-callers", "agents/a"))
	want(200, "from", outward...)
	want(404, "from", "POST /w/models/none")
	want(403, "from", "POST /w/agents/ab", "GET /v0/functions/a", "POST /w/models/a", "POST /other/agents/a", "PUT /v0/agents/a", "PUT /v0/sandboxes/from")
	want(200, "a", inward...)
	want(403, "a", "GET /v0/sandboxes/from", "GET /v0/sandboxes/none", "PUT /v0/sandboxes/to", "POST /v0/sandboxes", "POST /v0/sandboxes/to/previews")
	want(403, "ab", inward...)
	want(403, "from", inward...)
	want(403, "to", outward...)

	s.do("PUT", "/sandboxes/from", fmt.Sprintf(labels, "agentdrive-calls", ""))
	s.do("PUT", "/sandboxes/to", fmt.Sprintf(labels, "agentdrive-callers", ""))
	want(403, "from", outward...)
	want(403, "a", inward...)
	if w := s.try("PUT", "/sandboxes/to", fmt.Sprintf(labels, "agentdrive-callers", "agent/a")); !strings.Contains(w.Body.String(), "must be agents/") {
		t.Errorf("a misspelled kind: %s", w.Body)
	}
}
