package egressip

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// defaultVPC is the only network of a workspace.
const defaultVPC = "default"

// EgressMetadata identifies a gateway or an address.
type EgressMetadata struct {
	object.Metadata
	VPCName     string `json:"vpcName,omitempty" readOnly:"true"`
	GatewayName string `json:"gatewayName,omitempty" readOnly:"true"`
}

// EgressGateway is the public form of a gateway.
type EgressGateway struct {
	Metadata EgressMetadata    `json:"metadata"`
	Spec     EgressGatewaySpec `json:"spec"`
	Status   string            `json:"status,omitempty" readOnly:"true"`
}

// EgressGatewaySpec says which sandboxes can use a gateway.
type EgressGatewaySpec struct {
	Region string `json:"region,omitempty"`
}

// EgressIP is the public form of a reserved address.
type EgressIP struct {
	Metadata EgressMetadata `json:"metadata"`
	Spec     EgressIPSpec   `json:"spec"`
	Status   string         `json:"status,omitempty" readOnly:"true" doc:"FAILED if the operator has withdrawn the address"`
}

// EgressIPSpec holds the address.
type EgressIPSpec struct {
	IPFamily string `json:"ipFamily,omitempty" enum:"IPv4,IPv6"`
	PublicIP string `json:"publicIp,omitempty" readOnly:"true"`
}

// PublicIP lists the shared source addresses of a region.
type PublicIP struct {
	Description string   `json:"description"`
	IPv4        []string `json:"ipv4Cidrs"`
	IPv6        []string `json:"ipv6Cidrs"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const all, one = "/vpcs/{vpcName}/egressgateways", "/vpcs/{vpcName}/egressgateways/{gatewayName}"
	routes := []api.Route{
		{
			Method: http.MethodGet, Path: "/publicIps", ID: "ListPublicIps", Doc: "List the shared source addresses of outbound traffic.",
			Reply: map[string]PublicIP{}, Do: s.publicIPs, Query: []api.Param{{Name: "region", Doc: "Only this region"}},
		},
		{
			Method: http.MethodGet, Path: "/egressgateways", ID: "ListAllEgressGateways",
			Doc: "List egress gateways.", Reply: EgressGateway{}, Paged: api.BareArray, Do: s.listGateways,
		},
		{
			Method: http.MethodGet, Path: "/egressgateways/usage", ID: "GetEgressGatewayUsage",
			Doc: "List the sandboxes of each gateway.", Reply: map[string][]string{}, Do: s.usage,
		},
		{
			Method: http.MethodGet, Path: "/egressips", ID: "ListAllEgressIPs",
			Doc: "List the addresses of all gateways.", Reply: EgressIP{}, Paged: api.BareArray, Do: s.listAddresses,
		},
		{
			Method: http.MethodGet, Path: all, ID: "ListEgressGateways", Doc: "List egress gateways.",
			Reply: EgressGateway{}, Paged: api.BareArray, Do: s.listGateways,
		},
		{
			Method: http.MethodPost, Path: all, ID: "CreateEgressGateway", Doc: "Create a gateway without addresses.",
			Access: api.Admin, Body: EgressGateway{}, Reply: EgressGateway{}, Do: s.createGateway,
		},
		{Method: http.MethodGet, Path: one, ID: "GetEgressGateway", Doc: "Get a gateway.", Reply: EgressGateway{}, Do: s.getGateway},
		{
			Method: http.MethodDelete, Path: one, ID: "DeleteEgressGateway",
			Doc: "Delete an unused gateway and release its addresses.", Access: api.Admin, Reply: EgressGateway{}, Do: s.deleteGateway,
		},
		{
			Method: http.MethodGet, Path: one + "/ips", ID: "ListEgressIPs",
			Doc: "List the addresses of a gateway.", Reply: EgressIP{}, Paged: api.BareArray, Do: s.listAddresses,
		},
		{
			Method: http.MethodPost, Path: one + "/ips", ID: "CreateEgressIP",
			Doc: "Reserve an address from the operator's pool.", Access: api.Admin, Body: EgressIP{}, Reply: EgressIP{}, Do: s.reserve,
		},
		{Method: http.MethodGet, Path: one + "/ips/{ipName}", ID: "GetEgressIP", Doc: "Get an address.", Reply: EgressIP{}, Do: s.getAddress},
		{
			Method: http.MethodDelete, Path: one + "/ips/{ipName}", ID: "DeleteEgressIP",
			Doc: "Release an unused address.", Access: api.Admin, Reply: EgressIP{}, Do: s.release,
		},
	}
	for i, route := range routes {
		routes[i].Do = func(ctx context.Context, req *api.Request) (any, error) {
			if cmp.Or(req.Path["vpcName"], defaultVPC) != defaultVPC {
				return nil, api.NotImplemented("private networks", "use the VPC named "+defaultVPC)
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			return route.Do(ctx, req)
		}
	}
	return routes
}

func renderGateway(g *gateway) EgressGateway {
	return EgressGateway{
		EgressMetadata{Metadata: object.MetadataOf(g.Workspace, g.Name, g.Meta), VPCName: defaultVPC},
		EgressGatewaySpec{g.Spec.Region},
		"DEPLOYED",
	}
}

func (s *Service) renderAddress(g *gateway, r reservation) EgressIP {
	out := EgressIP{EgressMetadata{object.MetadataOf(g.Workspace, r.Name, r.Meta), defaultVPC, g.Name}, EgressIPSpec{"IPv4", r.Address.String()}, "DEPLOYED"}
	if !slices.Contains(s.Pool, r.Address) {
		out.Status = "FAILED"
	}
	return out
}

func (s *Service) listGateways(ctx context.Context, req *api.Request) (any, error) {
	var list []EgressGateway
	err := s.gateways.Each(ctx, req.Workspace, func(g *gateway) error {
		list = append(list, renderGateway(g))
		return nil
	})
	return list, err
}

func (s *Service) createGateway(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*EgressGateway)
	region, err := s.Regions.Choose(in.Spec.Region)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(object.CheckName("egress gateway", in.Metadata.Name), in.Metadata.Check()); err != nil {
		return nil, err
	}
	g := &gateway{Workspace: req.Workspace, Name: in.Metadata.Name, Spec: gatewaySpec{Region: region}}
	in.Metadata.Apply(&g.Meta, req.Principal)
	err = s.gateways.Create(ctx, g)
	return renderGateway(g), err
}

func (s *Service) getGateway(ctx context.Context, req *api.Request) (any, error) {
	g, err := s.gateways.Get(ctx, req.Workspace, req.Path["gatewayName"])
	if err != nil {
		return nil, err
	}
	return renderGateway(g), nil
}

func (s *Service) deleteGateway(ctx context.Context, req *api.Request) (any, error) {
	g, err := s.gateways.Get(ctx, req.Workspace, req.Path["gatewayName"])
	if err == nil {
		err = s.checkUnused(ctx, g.Workspace, g.Spec.Addresses...)
	}
	if err != nil {
		return nil, err
	}
	return renderGateway(g), s.gateways.Remove(ctx, g)
}

func (s *Service) listAddresses(ctx context.Context, req *api.Request) (any, error) {
	var list []EgressIP
	add := func(g *gateway) error {
		for _, r := range g.Spec.Addresses {
			list = append(list, s.renderAddress(g, r))
		}
		return nil
	}
	if req.Path["gatewayName"] == "" {
		err := s.gateways.Each(ctx, req.Workspace, add)
		return list, err
	}
	g, err := s.gateways.Get(ctx, req.Workspace, req.Path["gatewayName"])
	if err == nil {
		err = add(g)
	}
	return list, err
}

func (s *Service) reserve(ctx context.Context, req *api.Request) (_ any, err error) {
	in := req.Body.(*EgressIP)
	if in.Spec.IPFamily == "IPv6" {
		return nil, api.NotImplemented("IPv6 egress", "use IPv4")
	}
	if err := errors.Join(object.CheckName("egress IP", in.Metadata.Name), in.Metadata.Check()); err != nil {
		return nil, err
	}
	r := reservation{Name: in.Metadata.Name}
	in.Metadata.Apply(&r.Meta, req.Principal)
	r.Meta.CreatedAt, r.Meta.UpdatedAt = time.Now(), time.Now()
	g, err := s.gateways.Update(ctx, req.Workspace, req.Path["gatewayName"], func(g *gateway) (err error) {
		if slices.ContainsFunc(g.Spec.Addresses, func(old reservation) bool { return old.Name == r.Name }) {
			return errs.E("", errs.Exist, "egress IP "+r.Name+" already exists", nil)
		}
		r.Address, err = s.free(ctx)
		g.Spec.Addresses = append(g.Spec.Addresses, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	return s.renderAddress(g, r), nil
}

func (s *Service) findAddress(ctx context.Context, req *api.Request) (*gateway, reservation, error) {
	g, err := s.gateways.Get(ctx, req.Workspace, req.Path["gatewayName"])
	if err != nil {
		return nil, reservation{}, err
	}
	for _, r := range g.Spec.Addresses {
		if r.Name == req.Path["ipName"] {
			return g, r, nil
		}
	}
	return nil, reservation{}, errs.E("", errs.NotExist, "egress gateway "+g.Name+" has no IP of this name", nil)
}

func (s *Service) getAddress(ctx context.Context, req *api.Request) (any, error) {
	g, r, err := s.findAddress(ctx, req)
	if err != nil {
		return nil, err
	}
	return s.renderAddress(g, r), nil
}

func (s *Service) release(ctx context.Context, req *api.Request) (any, error) {
	g, r, err := s.findAddress(ctx, req)
	if err == nil {
		err = s.checkUnused(ctx, g.Workspace, r)
	}
	if err != nil {
		return nil, err
	}
	_, err = s.gateways.Update(ctx, g.Workspace, g.Name, func(g *gateway) error {
		g.Spec.Addresses = slices.DeleteFunc(g.Spec.Addresses, func(old reservation) bool { return old.Name == r.Name })
		return nil
	})
	return s.renderAddress(g, r), err
}

func (s *Service) usage(ctx context.Context, req *api.Request) (any, error) {
	users, err := s.Users(ctx, req.Workspace)
	sandboxes := map[string][]string{}
	for _, u := range users {
		sandboxes[u.Gateway] = append(sandboxes[u.Gateway], u.Sandbox)
	}
	return sandboxes, err
}

func (s *Service) publicIPs(_ context.Context, req *api.Request) (any, error) {
	regions := s.Regions.Names()
	if name := req.Query.Get("region"); name != "" {
		if _, err := s.Regions.Choose(name); err != nil {
			return nil, err
		}
		regions = []string{name}
	}
	shared, err := s.sharedAddresses()
	entry := PublicIP{Description: "Source addresses of sandboxes without an egress gateway", IPv4: []string{}, IPv6: []string{}}
	for _, a := range shared {
		entry.IPv4 = append(entry.IPv4, a.String()+"/32")
	}
	if len(shared) == 0 {
		entry.Description = "The host has no public address of its own; the operator names it with --public-ips"
	}
	out := map[string]PublicIP{}
	for _, name := range regions {
		out[name] = entry
	}
	return out, err
}

// notPublic are the ranges of carrier-grade NAT and of the links to sandboxes.
var notPublic = []netip.Prefix{netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("198.18.0.0/15")}

func (s *Service) sharedAddresses() (shared []netip.Addr, err error) {
	if s.Shared != nil {
		return s.Shared, nil
	}
	own, err := net.InterfaceAddrs()
	for _, text := range own {
		p, _ := netip.ParsePrefix(text.String()) // an invalid one is not IPv4
		if a := p.Addr(); a.Is4() && a.IsGlobalUnicast() && !a.IsPrivate() && !slices.Contains(s.Pool, a) &&
			!slices.ContainsFunc(notPublic, func(p netip.Prefix) bool { return p.Contains(a) }) {
			shared = append(shared, a)
		}
	}
	return shared, err
}
