package node

import "net/netip"

// Egress restricts and rewrites the outbound traffic of a sandbox. A pattern is a
// lower-case domain, "*." and a domain for all names below it, or "*".
type Egress struct {
	Allowed   []string // if there are any, no other domain can be reached
	Forbidden []string // takes precedence over Allowed
	Bypass    []string // never rewritten
	Routes    []EgressRoute
	// Source is the host address that outbound traffic comes from; zero is the default one.
	Source netip.Addr
}

// EgressRoute adds to the HTTPS requests for some domains. The first match applies.
type EgressRoute struct {
	Destinations []string
	// Headers and Body, the fields of a JSON object, may contain {{SECRET:name}}.
	Headers, Body map[string]string
	Secrets       map[string]string
}

// Filters reports whether all traffic must pass the rules.
func (e *Egress) Filters() bool { return e != nil && len(e.Allowed)+len(e.Forbidden) > 0 }

// OnlySource reports whether there are no rules but the source address.
func (e *Egress) OnlySource() bool {
	return e != nil && e.Source.IsValid() && !e.Filters() && len(e.Routes) == 0
}

// EgressCAFile, in InsideDir, has the certificates that a sandbox must trust for routes to work.
const EgressCAFile = "egress-ca.pem"

// EgressSetter is implemented by a Runtime or Agent that enforces Spec.Egress.
type EgressSetter interface {
	// SetEgress replaces the rules of a running sandbox; nil removes them. After a
	// restart of this process, a sandbox with rules reaches nothing through them
	// until they are set again.
	SetEgress(id string, rules *Egress) error
}

// ProxyAddress is where the egress proxy listens in a sandbox with network rules. It is in the range of
// sandbox addresses, above all that are in use.
const ProxyAddress = "198.19.255.254"
