package sandbox

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"time"

	"golang.org/x/net/http/httpguts"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/proxytrust"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

// Secrets encrypts the secrets of proxy routes.
type Secrets interface {
	// Seal keeps the stored form of a masked or unchanged value.
	Seal(workspace string, v manifest.Variable, stored []manifest.Variable) (manifest.Variable, error)
	Open(workspace string, v manifest.Variable) (string, error)
}

// network is spec.network. Clients put the domain lists at either level.
type network struct {
	AllowedDomains   []string      `json:"allowedDomains,omitempty"`
	ForbiddenDomains []string      `json:"forbiddenDomains,omitempty"`
	Proxy            *proxyConfig  `json:"proxy,omitempty"`
	Egress           *egressConfig `json:"egress,omitempty"` // stored as networkState.Gateway
}

type proxyConfig struct {
	AllowedDomains   []string     `json:"allowedDomains,omitempty"`
	ForbiddenDomains []string     `json:"forbiddenDomains,omitempty"`
	Bypass           []string     `json:"bypass,omitempty"`
	Routing          []proxyRoute `json:"routing,omitempty"`
}

type proxyRoute struct {
	Destinations []string          `json:"destinations"`
	Headers      map[string]string `json:"headers,omitempty"`
	Body         map[string]string `json:"body,omitempty"`
	Secrets      map[string]string `json:"secrets,omitempty"` // encrypted when stored
}

// networkState is the stored form of spec.network.
type networkState struct {
	Rules *network `json:"rules,omitempty"`
	// Version counts the changes of Rules.
	Version int `json:"version,omitempty"`
	// ChangedAfter is the last Meta.UpdatedAt at which the sandbox had other rules.
	ChangedAfter time.Time `json:"changedAfter,omitzero"`
	// TrustsProxy means that the environment names the proxy's certificate even without routes.
	TrustsProxy bool `json:"trustsProxy,omitempty"`
	// Gateway is the egress gateway, and Source its address for this sandbox.
	Gateway string     `json:"gateway,omitempty"`
	Source  netip.Addr `json:"source,omitzero"`
}

func (n networkState) inUse() bool { return n.Rules != nil || n.Gateway != "" }

func (n networkState) hasRoutes() bool { return len(n.Rules.proxy().Routing) > 0 }

func (n *network) proxy() proxyConfig {
	if n == nil || n.Proxy == nil {
		return proxyConfig{}
	}
	return *n.Proxy
}

// applyNetwork replaces the rules of r by those of a request, if it has any.
func (s *Service) applyNetwork(r *resource, in any, creating bool) error {
	if in == nil {
		return nil
	}
	next, err := parseNetwork(in)
	if err != nil {
		return err
	}
	state := &r.Spec.Network
	if err := state.takeGateway(next, creating); err != nil {
		return err
	}
	state.TrustsProxy = state.TrustsProxy || creating && next.Proxy != nil
	_, enforced := s.Agent.(node.EgressSetter)
	switch {
	case sameRules(next, nil):
		next = nil
	case !enforced || s.Secrets == nil:
		return api.NotImplemented("network rules", "remove spec.network")
	}
	for i, route := range next.proxy().Routing {
		if err := s.sealRoute(r, &next.Proxy.Routing[i], state.secretsOf(i, route.Destinations)); err != nil {
			return errs.Invalidf("spec.network.proxy.routing[%d]: %s", i, api.PublicText(err))
		}
	}
	if !sameRules(state.Rules, next) {
		state.Rules, state.ChangedAfter = next, r.Meta.UpdatedAt
		state.Version++
	}
	return nil
}

var (
	placeholder = regexp.MustCompile(`\{\{SECRET:([^}]*)\}\}`)
	secretName  = regexp.MustCompile(`^[A-Za-z0-9_.-]+$`)
)

// secretsOf returns the secrets of the stored route with these destinations. Among
// several, it prefers the one at the same position.
func (n networkState) secretsOf(position int, destinations []string) (secrets map[string]string) {
	for i, old := range n.Rules.proxy().Routing {
		if (secrets == nil || i == position) && slices.Equal(old.Destinations, destinations) {
			secrets = old.Secrets
			if i == position {
				break
			}
		}
	}
	return secrets
}

// sealRoute validates a route and encrypts its secrets. Clients never get those
// back, so a route that has none keeps those stored for the same destinations.
func (s *Service) sealRoute(r *resource, route *proxyRoute, stored map[string]string) error {
	if len(route.Destinations) == 0 {
		return errs.Invalidf("destinations is empty")
	}
	for name, value := range route.Secrets {
		if !secretName.MatchString(name) || !httpguts.ValidHeaderFieldValue(value) {
			return errs.Invalidf("secret %.40q needs a name of letters, digits, dots, hyphens and underscores, and a value without line breaks", name)
		}
		sealed, err := s.Secrets.Seal(r.Workspace, manifest.Variable{Name: name, Value: value}, nil)
		if err != nil {
			return err
		}
		route.Secrets[name] = sealed.Value
	}
	used := placeholder.FindAllStringSubmatch(fmt.Sprint(route.Headers, route.Body), -1)
	if route.Secrets == nil || len(route.Secrets) == 0 && len(used) > 0 {
		route.Secrets = stored
	}
	for name, value := range route.Headers {
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			return errs.Invalidf("header %.60q or its value has an invalid character", name)
		}
	}
	for _, match := range used {
		if route.Secrets[match[1]] == "" {
			return errs.Invalidf("secret %.40q is not among this route's secrets", match[1])
		}
	}
	return nil
}

// public returns the rules without their secrets, as Spec.Network.
func (n networkState) public() any {
	if n.Rules == nil && n.Gateway == "" {
		return nil
	}
	out, p := *cmp.Or(n.Rules, &network{}), n.Rules.proxy()
	if n.Gateway != "" {
		out.Egress = &egressConfig{Gateway: n.Gateway, Mode: dedicated}
	}
	p.Routing = slices.Clone(p.Routing)
	for i := range p.Routing {
		p.Routing[i].Secrets = nil
	}
	if out.Proxy != nil {
		out.Proxy = &p
	}
	return out
}

// egress returns nil for a sandbox without rules.
func (s *Service) egress(r *resource) (_ *node.Egress, err error) {
	if !r.Spec.Network.inUse() {
		return nil, nil
	}
	n := cmp.Or(r.Spec.Network.Rules, &network{})
	p := n.proxy()
	rules := &node.Egress{
		Allowed:   slices.Concat(n.AllowedDomains, p.AllowedDomains),
		Forbidden: slices.Concat(n.ForbiddenDomains, p.ForbiddenDomains), Bypass: p.Bypass, Source: r.Spec.Network.Source,
	}
	for _, route := range p.Routing {
		secrets := map[string]string{}
		for name, sealed := range route.Secrets {
			if secrets[name], err = s.Secrets.Open(r.Workspace, manifest.Variable{Name: name, Value: sealed}); err != nil {
				return nil, err
			}
		}
		rules.Routes = append(rules.Routes, node.EgressRoute{Destinations: route.Destinations, Headers: route.Headers, Body: route.Body, Secrets: secrets})
	}
	return rules, nil
}

// syncNetwork applies changed rules, and restores them after a restart.
func (s *Service) syncNetwork(ctx context.Context, r *resource) error {
	agent, ok := s.Agent.(node.EgressSetter)
	pending := r.Status.Network != r.Spec.Network.Version || r.Status.NetworkError != ""
	if !ok || !r.Spec.Network.inUse() && !pending {
		return nil
	}
	rules, err := s.egress(r)
	if err == nil {
		err = agent.SetEgress(instance(r, r.Status.Instance), rules)
	}
	if err == nil && pending && r.Spec.Network.hasRoutes() && !r.Spec.Network.TrustsProxy {
		err = s.trustProxy(ctx, r)
	}
	r.Status.Network, r.Status.NetworkError = r.Spec.Network.Version, ""
	if err != nil {
		r.Status.NetworkError = api.PublicText(err)
	}
	return err
}

// trustProxy names the proxy's certificate in a sandbox that may have started without routes.
func (s *Service) trustProxy(ctx context.Context, r *resource) error {
	var in proxytrust.Request
	for _, e := range r.Spec.Envs {
		in.Keep = append(in.Keep, e.Name)
	}
	return (&workload.Host{Agent: s.Agent}).TrustProxy(ctx, instance(r, r.Status.Instance), in)
}
