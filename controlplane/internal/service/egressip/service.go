// Package egressip lets workspaces reserve addresses from the operator's pool.
// A gateway is a named set of addresses; a sandbox that names it sends from one.
package egressip

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
)

// User is a sandbox that has an address of a gateway.
type User struct {
	Sandbox, Gateway string
	Address          netip.Addr
}

// Config configures a Service.
type Config struct {
	Records kernel.Records
	Regions region.Regions
	Pool    []netip.Addr
	// Shared are the addresses of all other traffic; nil means the host's public ones.
	Shared []netip.Addr
	// Users lists the sandboxes of a workspace that use a gateway.
	Users func(ctx context.Context, workspace string) ([]User, error)
}

// Service is the API of gateways and their addresses.
type Service struct {
	Config
	gateways *kernel.Collection[gatewaySpec, struct{}]
	// mu makes a reservation or release atomic with the checks that allow it.
	mu sync.Mutex
}

type gatewaySpec struct {
	Region    string        `json:"region"`
	Addresses []reservation `json:"addresses,omitempty"`
}

type reservation struct {
	Name    string      `json:"name"`
	Meta    kernel.Meta `json:"meta"`
	Address netip.Addr  `json:"address"`
}

type gateway = kernel.Resource[gatewaySpec, struct{}]

// New returns the service.
func New(c Config) *Service {
	return &Service{Config: c, gateways: kernel.NewCollection[gatewaySpec, struct{}](c.Records, "egress-gateway")}
}

// Assign returns the address of a gateway that has the fewest sandboxes.
func (s *Service) Assign(ctx context.Context, workspace, name, region string) (best netip.Addr, err error) {
	g, err := s.gateways.Get(ctx, workspace, name)
	switch {
	case errs.Is(err, errs.NotExist):
		return best, errs.Invalidf("egress gateway %.60q does not exist; create it first", name)
	case err != nil:
		return best, err
	case !s.Regions.Same(g.Spec.Region, region):
		return best, errs.Invalidf("egress gateway %s is in region %s; create the sandbox there", name, g.Spec.Region)
	}
	users, err := s.Users(ctx, workspace)
	load := map[netip.Addr]int{}
	for _, u := range users {
		load[u.Address]++
	}
	for _, r := range g.Spec.Addresses {
		if slices.Contains(s.Pool, r.Address) && (!best.IsValid() || load[r.Address] < load[best]) {
			best = r.Address
		}
	}
	if !best.IsValid() {
		return best, errs.Invalidf("egress gateway %s has no usable address; create one in it first", name)
	}
	return best, err
}

// Confirm fails if an assigned address was released before its sandbox was stored.
// Once it is stored, the address cannot be released.
func (s *Service) Confirm(ctx context.Context, workspace, name string, address netip.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	g, err := s.gateways.Get(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) || err == nil && !slices.ContainsFunc(g.Spec.Addresses, func(r reservation) bool { return r.Address == address }) {
		return errs.Invalidf("egress gateway %s no longer has the address %s; create the sandbox again", name, address)
	}
	return err
}

// free returns an address that no workspace has. It needs s.mu.
func (s *Service) free(ctx context.Context) (netip.Addr, error) {
	free := slices.Clone(s.Pool)
	err := s.gateways.Each(ctx, "", func(g *gateway) error {
		for _, r := range g.Spec.Addresses {
			free = slices.DeleteFunc(free, func(a netip.Addr) bool { return a == r.Address })
		}
		return nil
	})
	if err != nil {
		return netip.Addr{}, err
	}
	if len(free) == 0 {
		return netip.Addr{}, errs.E("", errs.Busy,
			fmt.Sprintf("none of the %d egress addresses is free; the operator adds them with --egress-addresses", len(s.Pool)), nil)
	}
	return free[0], nil
}

// checkUnused fails if a sandbox has one of the addresses. It needs s.mu.
func (s *Service) checkUnused(ctx context.Context, workspace string, addresses ...reservation) error {
	users, err := s.Users(ctx, workspace)
	for _, u := range users {
		if slices.ContainsFunc(addresses, func(r reservation) bool { return r.Address == u.Address }) {
			return errs.E("", errs.Busy, fmt.Sprintf("sandbox %s sends from %s; delete it first", u.Sandbox, u.Address), nil)
		}
	}
	return err
}
