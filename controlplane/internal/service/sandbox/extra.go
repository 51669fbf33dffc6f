package sandbox

import (
	"maps"
	"slices"
	"strings"

	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// ExtraArgs switches features of a sandbox's kernel on: each is "enabled" or
// "disabled". They are fixed when the sandbox is created.
type ExtraArgs map[string]string

// The features that there are.
const (
	extraIptables = "iptables"
	extraTun      = "tun"
)

// maxExtraArgs bounds what is stored: clients may disable features unknown here.
const maxExtraArgs = 16

func (x ExtraArgs) enabled(name string) bool { return x[name] == "enabled" }

func (x ExtraArgs) check() error {
	if len(x) > maxExtraArgs {
		return errs.Invalidf("spec.runtime.extraArgs has %d entries; the limit is %d", len(x), maxExtraArgs)
	}
	for _, name := range slices.Sorted(maps.Keys(x)) {
		switch {
		case x[name] == "disabled":
		case !x.enabled(name):
			return errs.Invalidf("spec.runtime.extraArgs: %.40s is %.40q, but must be enabled or disabled", name, x[name])
		case name != extraIptables && name != extraTun:
			return errs.Invalidf("spec.runtime.extraArgs: %.40s cannot be enabled here, only %s and %s; for shared files mount a drive",
				name, extraIptables, extraTun)
		}
	}
	return nil
}

// applyExtra takes the features of a new sandbox, and refuses to change those of one
// that exists. What a request leaves out stays.
func (s *Stored) applyExtra(x ExtraArgs) error {
	for name, value := range x {
		x[name] = strings.ToLower(value)
	}
	if err := x.check(); err != nil {
		return err
	}
	if s.Build == 0 {
		s.Extra = x
	}
	for name := range x {
		if x.enabled(name) != s.Extra.enabled(name) {
			return errs.Invalidf("spec.runtime.extraArgs: %s cannot be changed; create another sandbox", name)
		}
	}
	return nil
}

// applyMetadata updates the metadata of an existing sandbox. Like the features, nesting is fixed when a sandbox is created.
func applyMetadata(r *resource, in *object.Metadata, by identity.Principal) error {
	before := node.Spec{Labels: r.Meta.Labels}.Nested()
	in.Apply(&r.Meta, by)
	if (node.Spec{Labels: r.Meta.Labels}).Nested() != before {
		return errs.Invalidf("label %s cannot be changed; send it as %t with the other labels, or create another sandbox", node.NestedLabel, before)
	}
	return nil
}
