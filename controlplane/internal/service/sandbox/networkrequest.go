package sandbox

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
)

const maxNetworkBytes = 48 << 10

// proxyRequest is spec.network.proxy with the fields that clients send, but that are not stored.
type proxyRequest struct {
	proxyConfig
	Routing     []routeRequest `json:"routing"`
	NoProxy     []string       `json:"noProxy"`
	Passthrough []string       `json:"passthrough"`
	Name        string         `json:"name"`
	Logging     bool           `json:"logging"`
	Forced      bool           `json:"forced"`
}

type routeRequest struct {
	proxyRoute
	WorkspaceSecrets []json.RawMessage `json:"workspaceSecrets"`
	SecretsTTL       map[string]string `json:"secretsTtl"`
	Standby          struct {
		Enabled      bool `json:"enabled"`
		AfterSeconds int  `json:"afterSeconds"`
	} `json:"standby"`
}

// config refuses what the proxy cannot do. The proxy is transparent, so noProxy and passthrough both mean bypass.
func (p *proxyRequest) config() (*proxyConfig, error) {
	switch {
	case p.Name != "":
		return nil, api.NotImplemented("dedicated proxies", "remove spec.network.proxy.name")
	case p.Logging:
		return nil, api.NotImplemented("logs of proxied requests", "remove spec.network.proxy.logging")
	case p.Forced:
		return nil, api.NotImplemented("forced proxy mode", "remove spec.network.proxy.forced; domain lists are always enforced")
	}
	config := p.proxyConfig
	config.Bypass = slices.Concat(p.Bypass, p.NoProxy, p.Passthrough)
	for _, route := range p.Routing {
		switch {
		case len(route.WorkspaceSecrets) > 0:
			return nil, api.NotImplemented("workspace secrets", "remove workspaceSecrets from spec.network.proxy.routing, and put the values in the route's secrets")
		case len(route.SecretsTTL) > 0:
			return nil, api.NotImplemented("lifetimes of decrypted secrets", "remove secretsTtl from spec.network.proxy.routing")
		case route.Standby.Enabled:
			return nil, api.NotImplemented("standby during proxied requests", "remove standby from spec.network.proxy.routing")
		}
		config.Routing = append(config.Routing, route.proxyRoute)
	}
	return &config, nil
}

func parseNetwork(in any) (*network, error) {
	var parsed struct {
		AllowedDomains   []string      `json:"allowedDomains"`
		ForbiddenDomains []string      `json:"forbiddenDomains"`
		Proxy            *proxyRequest `json:"proxy"`
		Egress           *egressConfig `json:"egress"`
		Firewall         any           `json:"firewall"`
		Subnet           string        `json:"subnet"`
	}
	text, err := json.Marshal(in)
	if len(text) > maxNetworkBytes {
		return nil, errs.Invalidf("spec.network exceeds %d KiB", maxNetworkBytes>>10)
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields() // a misspelled list must not leave the network open
	if err == nil {
		err = decoder.Decode(&parsed)
	}
	if err != nil {
		return nil, errs.Invalidf("spec.network: %.300v; expected allowedDomains, forbiddenDomains, proxy {routing, bypass} and egress {gateway}", err)
	}
	switch {
	case !api.IsZero(parsed.Firewall):
		return nil, api.NotImplemented("firewall rulesets", "remove spec.network.firewall; domain lists are always enforced")
	case parsed.Subnet != "":
		return nil, api.NotImplemented("private networks", "remove spec.network.subnet")
	}
	n := &network{AllowedDomains: parsed.AllowedDomains, ForbiddenDomains: parsed.ForbiddenDomains, Egress: parsed.Egress}
	if parsed.Proxy != nil {
		if n.Proxy, err = parsed.Proxy.config(); err != nil {
			return nil, err
		}
	}
	p := n.proxy()
	lists := [][]string{n.AllowedDomains, n.ForbiddenDomains, p.AllowedDomains, p.ForbiddenDomains}
	for _, route := range p.Routing {
		lists = append(lists, route.Destinations)
	}
	for _, list := range lists {
		for i := range list {
			if list[i], err = domainPattern(list[i]); err != nil {
				return nil, err
			}
		}
	}
	for i, text := range p.Bypass {
		// Connections to an address never pass the proxy, so listing one changes nothing.
		if _, err := netip.ParseAddr(text); err == nil {
			continue
		} else if _, err := netip.ParsePrefix(text); err == nil {
			continue
		}
		if p.Bypass[i], err = domainPattern(text); err != nil {
			return nil, err
		}
	}
	return n, nil
}

var domainForm = lazyregexp.New(`^([a-z0-9_-]{1,63}\.)*[a-z0-9_-]*[a-z][a-z0-9_-]*$`)

// domainPattern normalizes a pattern of node.Egress.
func domainPattern(text string) (string, error) {
	pattern := strings.TrimSuffix(strings.ToLower(strings.TrimSpace(text)), ".")
	domain := strings.TrimPrefix(pattern, "*.")
	ascii, err := idna.Punycode.ToASCII(domain)
	if pattern != "*" && (err != nil || !domainForm().MatchString(ascii)) {
		return "", errs.Invalidf("spec.network: %.80q is not a domain; use example.com, *.example.com or *, without a scheme, port or path", text)
	}
	return strings.TrimSuffix(pattern, domain) + ascii, nil
}
