package platform

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/egressip"
	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/kernel"
)

// egressService connects egress gateways to the sandboxes that use them.
func (p *Platform) egressService() api.Service {
	s := egressip.New(egressip.Config{
		Records: p.Records, Regions: p.Regions, Pool: p.EgressAddresses, Shared: p.PublicIPs,
		Users: func(ctx context.Context, workspace string) (users []egressip.User, err error) {
			err = p.sandboxes.Resources.Each(ctx, workspace, func(r *kernel.Resource[sandbox.Stored, sandbox.State]) error {
				if n := r.Spec.Network; n.Gateway != "" && r.Phase != sandbox.Terminated {
					users = append(users, egressip.User{Sandbox: r.Name, Gateway: n.Gateway, Address: n.Source})
				}
				return nil
			})
			return users, err
		},
	})
	p.sandboxes.Gateways = s
	return s
}
