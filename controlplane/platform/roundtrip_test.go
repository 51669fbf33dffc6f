package platform

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"agentdrive/internal/testing/testsize"
)

// draw makes a random value from a resourceKind.sample.
func draw(rng *rand.Rand, sample any) any {
	switch sample := sample.(type) {
	case document:
		out := document{}
		for _, field := range slices.Sorted(maps.Keys(sample)) {
			if name, optional := strings.CutSuffix(field, "?"); !optional || rng.IntN(3) > 0 {
				out[name] = draw(rng, sample[field])
			}
		}
		return out
	case []any:
		var out []any
		for _, item := range sample {
			out = append(out, draw(rng, item))
		}
		return out
	case string:
		text, enum := strings.CutPrefix(sample, "~")
		choices := strings.Split(text, "|")
		text = choices[rng.IntN(len(choices))]
		if enum {
			return []string{text, strings.ToLower(text), strings.ToUpper(text)}[rng.IntN(3)]
		}
		return text
	}
	return sample
}

// zerosOf converts an OpenAPI schema to the form of resourceKind.zeros.
func zerosOf(openAPI, schema document) any {
	if ref, ok := schema["$ref"].(string); ok {
		schema = child(openAPI, "components.schemas."+path.Base(ref))
	}
	switch kind := fmt.Sprint(schema["type"]); {
	case schema["items"] != nil:
		return []any{zerosOf(openAPI, child(schema, "items"))}
	case strings.Contains(kind, "object"):
		out := document{}
		for name, field := range child(schema, "properties") {
			out[name] = zerosOf(openAPI, field.(document))
		}
		return out
	case strings.Contains(kind, "string"):
		return ""
	case strings.Contains(kind, "integer"):
		return 0
	case strings.Contains(kind, "boolean"):
		return false
	}
	return nil
}

// fill adds the zero values that value lacks.
func fill(value, zeros any) any {
	switch zeros := zeros.(type) {
	case document:
		out := document{}
		fields, _ := value.(document)
		maps.Copy(out, fields)
		for name, zero := range zeros {
			out[name] = fill(out[name], zero)
		}
		return out
	case []any:
		items, _ := value.([]any)
		out := append([]any{}, items...)
		for i := 0; i < len(out) && len(zeros) > 0; i++ {
			out[i] = fill(out[i], zeros[0])
		}
		return out
	}
	if value == nil {
		return zeros
	}
	return value
}

// without copies a value, except for the fields with these names at any depth.
func without(value any, names ...string) any {
	switch value := value.(type) {
	case document:
		out := document{}
		for name, v := range value {
			if !slices.Contains(names, name) {
				out[name] = without(v, names...)
			}
		}
		return out
	case []any:
		out := []any{}
		for _, item := range value {
			out = append(out, without(item, names...))
		}
		return out
	}
	return value
}

// printed returns what `bl get -o yaml` makes of a resource.
func (s fullSite) printed(k resourceKind, d document) document {
	return fill(without(d, "drives", "drive", "drivePath", "maxConcurrentTasks", "storageMb", "status"), s.decode(k.zeros)).(document)
}

// observe describes all that an update without changes must leave alone.
func (s fullSite) observe(url string) string {
	s.Helper()
	state := s.encode(without(s.get(url), "updatedAt", "updatedBy", "events", "expiresIn").(document))
	if r, err := s.p.sandboxes.Resources.Get(s.Context(), "w", path.Base(url)); err == nil {
		state += fmt.Sprint(r.Status.Instance, r.Spec.Envs, r.Spec.Network.Version, s.rules(r.Name))
	}
	return state
}

// What GET returns can be PUT back, in each form that clients give it, and changes nothing.
func TestRoundTrip(t *testing.T) {
	s := newFullSite(t)
	for url, spec := range map[string]string{
		"/sandboxes": `{}`, "/drives": `{}`, "/integrations/connections": `{"integration": "openai", "secret": {"apiKey": "k"}}`,
		"/policies": `{"type": "location", "locations": [{"type": "location", "name": "local"}]}`,
	} {
		s.do("POST", url, `{"metadata": {"name": "shared"}, "spec": `+spec+`}`)
	}
	openAPI, zeros := s.do("GET", "/openapi.json", ""), map[string]any{}
	for route, methods := range child(openAPI, "paths") {
		schema := child(methods.(document), "put.requestBody.content.application/json.schema")
		if schema == nil || child(methods.(document), "get") == nil || methods.(document)["servers"] != nil { // the last is the sandbox API
			continue
		}
		url := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path.Dir(strings.TrimPrefix(route, "/v0")), "shared")
		zeros[url] = zerosOf(openAPI, schema)
		if !slices.ContainsFunc(resourceKinds, func(k resourceKind) bool { return k.path == url }) {
			t.Errorf("add %s to resourceKinds", url)
		}
	}
	for i, k := range resourceKinds {
		if zeros[k.path] == nil {
			t.Fatalf("%s has no schema", k.path)
		}
		for seed := range testsize.Of(6, 60) {
			s.run(fmt.Sprint(path.Base(k.path), "/seed=", seed), func(s fullSite) {
				s.Parallel()
				sample := s.decode(strings.ReplaceAll(k.sample, "NAME", fmt.Sprintf("r%d-%d", i, seed)))
				s.roundTrip(k, draw(rand.New(rand.NewPCG(uint64(seed), uint64(i))), sample).(document), zeros[k.path])
			})
		}
	}
}

func (s fullSite) roundTrip(k resourceKind, create document, zeros any) {
	made := s.do("POST", k.path, s.encode(create))
	url := fmt.Sprint(k.path, "/", cmp.Or(child(made, "metadata")["name"], made["name"], made["id"]))
	want, got := s.observe(url), s.get(url)
	repeated := maps.Clone(got)
	maps.Copy(repeated, child(got, "spec"))
	filled := []document{fill(got, zeros).(document), s.printed(k, got)}
	for _, body := range append([]document{got, repeated}, filled...) {
		s.put(url, body)
		if now := s.observe(url); now != want {
			s.Fatalf("PUT %s\nchanged %s\nto      %s", s.encode(body), want, now)
		}
	}
	if child(got, "spec.runtime")["memory"] == nil {
		return
	}
	for i, body := range filled {
		memory := float64(768 + i)
		child(body, "spec.runtime")["memory"] = memory
		if active := child(s.get(url), "spec.revision")["active"]; active != nil {
			child(body, "spec.revision")["active"] = active
		}
		s.put(url, body)
		if now := s.get(url); child(now, "spec.runtime")["memory"] != memory {
			s.Fatalf("PUT %s\nhad no effect: %s", s.encode(body), s.encode(now))
		}
	}
}

func TestSettingsAreNotMistakenForEchoes(t *testing.T) {
	s := newFullSite(t)
	for _, url := range []string{"/sandboxes", "/agents"} {
		s.do("POST", url, `{"metadata": {"name": "a"}, "spec": {"runtime": {"image": "blaxel/base-image"}}}`)
		s.get(url + "/a")
		s.do("PUT", url+"/a", `{"region": "local", "metadata": {"name": "a"}, "spec": {"runtime": {"image": "blaxel/base-image"}}}`)
		s.get(url + "/a")
	}
	for _, c := range [][3]string{
		{"/sandboxes/a", `{"region": "moon", "spec": {}}`, "moon"},
		{"/sandboxes/a", `{"spec": {"enabled": false}}`, "disabled sandboxes"},
		{"/sandboxes/a", `{"network": {"allowedDomains": ["a.test"]}, "spec": {}}`, "unknown field"},
		{"/sandboxes/a", `{"spec": {"network": {"firewall": {"rulesets": ["r"]}}}}`, "firewall"},
		{"/sandboxes/a", `{"spec": {"runtime": {"ports": [{"target": 1, "protocol": "sctp"}]}}}`, "one of"},
		{"/agents/a", `{"spec": {"repository": {"type": "", "url": "u"}}}`, "spec.repository"},
		{"/agents/a", `{"spec": {"pubilc": false}}`, "unknown field"},
		{"/agents/a", `{"spec": {"runtme": {"minScale": 0}}}`, "unknown field"},
		{"/agents/a", `{"spec": {"runtime": {"memory": 1}}}`, "128"},
	} {
		if w := s.try("PUT", c[0], c[1]); w.Code == http.StatusOK || !strings.Contains(w.Body.String(), c[2]) {
			t.Errorf("PUT %s: got %s, want an error with %q", c[1], w.Body, c[2])
		}
	}
	s.do("PUT", "/agents/a", `{"spec": {"runtime": {"memory": 768}, "revision": {"traffic": 0}}}`)
	if got := s.get("/agents/a"); child(got, "spec.revision")["canary"] == nil {
		t.Errorf("want a canary without traffic, got %v", got)
	}
}

func TestApplyingPrintedFileAwaitsNoUpload(t *testing.T) {
	s := newFullSite(t)
	const bl, label, revision = "blaxel/cli/golang/0.1.108", "x-blaxel-auto-generated", `, "revision": {"stickySessionTtl": 0}`
	const body = `{"metadata": {"name": "a", "labels": {%q: "true"}}, "spec": {"runtime": {"image": "blaxel/base-image", "memory": %d}%s}}`
	for url, zeros := range map[string]string{"/sandboxes": `, "vpc": ""`, "/agents": revision, "/functions": revision, "/jobs": revision} {
		awaitsUpload := func(client, zeros string) bool {
			req := httptest.NewRequest("PUT", "/v0"+url+"/a?upload=true", strings.NewReader(fmt.Sprintf(body, label, 768, zeros)))
			req.Header = http.Header{"Authorization": {"Bearer " + key}, "User-Agent": {client}}
			w := httptest.NewRecorder()
			s.p.api.ServeHTTP(w, req)
			return w.Header().Get("X-Blaxel-Upload-Url") != ""
		}
		s.do("POST", url, fmt.Sprintf(body, label, 512, ""))
		s.get(url + "/a")
		if awaitsUpload(bl, zeros) {
			t.Errorf("%s: bl apply would never send this upload", url)
		}
		if got := s.get(url + "/a"); child(got, "metadata.labels")[label] != "true" || child(got, "spec.runtime")["memory"] != 768.0 {
			t.Errorf("want the label and the new memory, got %v", got)
		}
		if !awaitsUpload(bl, "") || !awaitsUpload("Blaxel/Go 0.25.0", zeros) {
			t.Errorf("%s: a deployment got no upload URL", url)
		}
	}
}

// A second build of the same name cancels the first, so only the creation that succeeds may begin a build.
func TestConcurrentCreationsBeginOneBuild(t *testing.T) {
	s := newFullSite(t)
	for _, url := range []string{"/sandboxes", "/agents", "/jobs"} {
		for round := range 10 {
			var requests sync.WaitGroup
			var created, builds atomic.Int32
			for range 8 {
				requests.Go(func() {
					w := s.try("POST", url+"?upload=true", fmt.Sprintf(`{"metadata": {"name": "a%d"}, "spec": {}}`, round))
					if w.Code == http.StatusOK {
						created.Add(1)
					} else if w.Code != http.StatusConflict {
						t.Errorf("%s: %d %s", url, w.Code, w.Body)
					}
					if w.Header().Get("X-Blaxel-Upload-Url") != "" {
						builds.Add(1)
					}
				})
			}
			requests.Wait()
			if created.Load() != 1 || builds.Load() != 1 {
				t.Fatalf("%s: %d creations have begun %d builds", url, created.Load(), builds.Load())
			}
		}
	}
}
