package sandbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/node"
	"agentdrive/internal/manifest"
)

// enforcer is an agent that supports network rules, and a reversible "encryption".
type enforcer struct{ node.Agent }

func (enforcer) SetEgress(string, *node.Egress) error { return nil }

func (enforcer) Seal(_ string, v manifest.Variable, _ []manifest.Variable) (manifest.Variable, error) {
	v.Value = strings.ToUpper(v.Value)
	return v, nil
}

func (enforcer) Open(_ string, v manifest.Variable) (string, error) {
	return strings.ToLower(v.Value), nil
}

func TestNetworkRules(t *testing.T) {
	s, r := New(Config{Agent: enforcer{}, Secrets: enforcer{}}), &resource{}
	apply := func(text string, creating bool) error {
		var in any
		if err := json.Unmarshal([]byte(text), &in); err != nil {
			t.Fatal(err)
		}
		return s.applyNetwork(r, in, creating)
	}
	const rules = `{"allowedDomains": [" API.test. "], "proxy": {"allowedDomains": ["*.bücher.test"],
		"routing": [{"destinations": ["api.test"], "headers": {"A": "{{SECRET:k}}"}, "secrets": {"k": "hunter"}}]}}`
	if err := apply(rules, true); err != nil {
		t.Fatal(err)
	}
	stored, _ := json.Marshal(r)
	shown, _ := json.Marshal(r.Spec.Network.public())
	if strings.Contains(string(stored), "hunter") || strings.Contains(string(shown), "secrets") {
		t.Errorf("stored %s, shown %s", stored, shown)
	}
	if err := apply(string(shown), false); err != nil || r.Spec.Network.Version != 1 {
		t.Errorf("sending back the rules: version %d, %v", r.Spec.Network.Version, err)
	}
	if e, err := s.egress(r); err != nil || fmt.Sprint(e.Allowed, e.Routes[0].Secrets) != "[api.test *.xn--bcher-kva.test] map[k:hunter]" {
		t.Errorf("in force: %+v, %v", e, err)
	}
	for text, want := range map[string]string{
		`{"allowedDomains": ["https://api.test"]}`:                                                  "without a scheme",
		`{"forbiddenDomains": ["203.0.113.1"]}`:                                                     "not a domain",
		`{"allowedDomain": ["api.test"]}`:                                                           "allowedDomains",
		`{"proxy": {"forbidenDomains": ["a.test"]}}`:                                                "forbidenDomains",
		`{"egress": {"gateway": "g"}}`:                                                              "fixed at creation",
		`{"proxy": {"routing": [{"destinations": ["other.test"], "body": {"a": "{{SECRET:k}}"}}]}}`: "not among",
	} {
		if err := apply(text, false); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
	if err := apply(`{}`, false); err != nil || r.Spec.Network.Rules != nil {
		t.Errorf("clearing the rules: %+v, %v", r.Spec.Network, err)
	}
}

func TestNewerProxyFields(t *testing.T) {
	parse := func(proxy string) (*network, error) {
		return parseNetwork(json.RawMessage(`{"proxy": ` + proxy + `}`))
	}
	n, err := parse(`{"bypass": ["a.test"], "noProxy": ["B.test"], "passthrough": ["*.c.test"], "name": "", "logging": false, "forced": false,
		"routing": [{"destinations": ["d.test"], "workspaceSecrets": [], "secretsTtl": {}, "standby": {"enabled": false, "afterSeconds": 1}}]}`)
	stored, _ := json.Marshal(n)
	if want := `{"proxy":{"bypass":["a.test","b.test","*.c.test"],"routing":[{"destinations":["d.test"]}]}}`; err != nil || string(stored) != want {
		t.Errorf("got %s, %v; want %s", stored, err, want)
	}
	for proxy, field := range map[string]string{
		`{"name": "payments"}`:                          "proxy.name",
		`{"logging": true}`:                             "proxy.logging",
		`{"forced": true}`:                              "proxy.forced",
		`{"routing": [{"workspaceSecrets": [{}]}]}`:     "workspaceSecrets",
		`{"routing": [{"secretsTtl": {"k": "0s"}}]}`:    "secretsTtl",
		`{"routing": [{"standby": {"enabled": true}}]}`: "standby",
	} {
		_, err := parse(proxy)
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Status != http.StatusNotImplemented || !strings.Contains(p.Message, field) {
			t.Errorf("%s: got %v, want 501 with the name %s", proxy, err, field)
		}
	}
}
