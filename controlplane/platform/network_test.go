package platform

import (
	"strings"
	"testing"
	"time"
)

// bench/tests/clients makes the update calls of the TypeScript and Python SDKs themselves.
func TestOnlyClearingOpensTheNetwork(t *testing.T) {
	const (
		url   = "/sandboxes/a"
		fence = `{"spec": {"network": {"allowedDomains": ["a.test"],
			"proxy": {"routing": [{"destinations": ["a.test"], "secrets": {"k": "hunter"}}]}}}}`
	)
	s := newFullSite(t)
	// Timestamps have milliseconds, and records in memory change faster than those in a cluster.
	tick := func() { time.Sleep(2 * time.Millisecond) }
	namesake := s.do("POST", "/sandboxes", `{"metadata": {"name": "a"}}`)
	s.do("DELETE", url, "")
	tick()
	unfenced := s.do("POST", "/sandboxes", `{"metadata": {"name": "a"}}`)
	open := s.rules("a")

	set := func(parent, name string, value any) func(document) any {
		return func(d document) any { child(d, parent)[name] = value; return d }
	}
	// The Go SDK's parameter types lack these fields.
	asGo := func(edit func(document) any) func(document) any {
		return func(d document) any {
			return without(edit(d), "status", "state", "events", "createdAt", "updatedAt", "generation")
		}
	}
	omit := func(d document) any { return without(d, "network") }
	metadata, ttl, lifecycle := set("metadata", "labels", document{"a": "b"}), set("spec.runtime", "ttl", nil), set("spec", "lifecycle", nil)
	for _, c := range []struct {
		name  string
		body  func(got document) any
		opens bool
	}{
		{"metadata", metadata, false},
		{"time to live", ttl, false},
		{"lifecycle", lifecycle, false},
		{"Go metadata", asGo(metadata), false},
		{"Go time to live", asGo(ttl), false},
		{"Go lifecycle", asGo(lifecycle), false},
		{"Go update without network", asGo(omit), false},
		{"empty body", func(document) any { return document{} }, false},
		{"hand-written null", func(document) any { return s.decode(`{"spec": {"network": null}}`) }, false},
		{"hand-written spec in a copy", func(d document) any { d["spec"] = document{"runtime": child(d, "spec.runtime")}; return d }, false},
		{"copy from before the rules", func(document) any { return unfenced }, false},
		{"copy of a deleted sandbox", func(document) any { return namesake }, false},
		{"clearing call", omit, true},
		{"clearing call with null", set("spec", "network", nil), true},
		{"clearing call beside another update", func(d document) any {
			s.do("PUT", url, `{"metadata": {"displayName": "Other"}}`)
			return omit(d)
		}, true},
		{"empty object", set("spec", "network", document{}), true},
		{"Go empty list", asGo(set("spec", "network", document{"allowedDomains": []any{}})), true},
	} {
		tick()
		s.do("PUT", url, fence)
		want := s.rules("a")
		if !strings.Contains(want, "hunter") {
			t.Fatalf("the route was not added: %s", want)
		}
		if c.opens {
			want = open
		}
		tick()
		s.put(url, c.body(s.get(url)).(document))
		if got, shown := s.rules("a"), child(s.get(url), "spec.network"); got != want || (shown == nil) != c.opens {
			t.Errorf("%s: the host has %s and the API shows %v, want %s", c.name, got, shown, want)
		}
	}
}
