package sandbox

import (
	"cmp"
	"context"
	"net/netip"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

// Gateways hands out the addresses of egress gateways.
type Gateways interface {
	// Assign chooses an address for a new sandbox in a region.
	Assign(ctx context.Context, workspace, gateway, region string) (netip.Addr, error)
	// Confirm returns errs.Invalid if the gateway no longer has the address.
	Confirm(ctx context.Context, workspace, gateway string, address netip.Addr) error
}

const dedicated = "dedicated"

// egressConfig is spec.network.egress.
type egressConfig struct {
	Gateway  string `json:"gateway,omitempty"`
	Mode     string `json:"mode,omitempty"`
	Policies []any  `json:"policies,omitempty"`
}

// takeGateway moves the gateway out of a request. An update that omits it keeps it.
func (n *networkState) takeGateway(in *network, creating bool) error {
	e := cmp.Or(in.Egress, &egressConfig{})
	in.Egress = nil
	switch mode := strings.ToLower(e.Mode); {
	case len(e.Policies) > 0:
		return api.NotImplemented("egress policies", "remove spec.network.egress.policies")
	case e.Gateway == "" && (mode == "" || mode == "shared" && n.Gateway == ""):
	case e.Gateway == "" || mode != "" && mode != dedicated:
		return errs.Invalidf("spec.network.egress needs a gateway, and the mode %s", dedicated)
	case creating:
		n.Gateway = e.Gateway
	case e.Gateway != n.Gateway:
		return errs.Invalidf("the egress gateway is fixed at creation; create another sandbox")
	}
	return nil
}

func (s *Service) assignSource(ctx context.Context, r *resource) (err error) {
	if n := &r.Spec.Network; n.Gateway != "" && s.Gateways == nil {
		return api.NotImplemented("egress gateways", "remove spec.network.egress")
	} else if n.Gateway != "" {
		n.Source, err = s.Gateways.Assign(ctx, r.Workspace, n.Gateway, r.Spec.Region)
	}
	return err
}

func (s *Service) confirmSource(ctx context.Context, r *resource) error {
	if n := r.Spec.Network; n.Gateway != "" {
		return s.Gateways.Confirm(ctx, r.Workspace, n.Gateway, n.Source)
	}
	return nil
}
