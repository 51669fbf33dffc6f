package policy

import (
	"context"
	"runtime"
	"slices"
	"strings"

	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
)

// site is a location with one kind of hardware.
type site struct {
	region.Location
	names   []string // of its region
	flavors []Flavor
}

func (p Spec) allows(s site) bool {
	switch p.Type {
	case typeLocation:
		return slices.ContainsFunc(p.Locations, func(l Location) bool {
			return l.Type == "country" && l.Name == s.Country || l.Type == "continent" && l.Name == s.Continent ||
				l.Type == "location" && slices.Contains(s.names, l.Name)
		})
	case typeFlavor:
		return slices.ContainsFunc(p.Flavors, func(f Flavor) bool { return slices.Contains(s.flavors, f) })
	}
	return true
}

// unmet returns a type whose policies all exclude s, or "". Policies of one type
// form a union, and the types an intersection.
func unmet(policies []Spec, s site) string {
	for _, p := range policies {
		if !slices.ContainsFunc(policies, func(o Spec) bool { return o.Type == p.Type && o.allows(s) }) {
			return p.Type
		}
	}
	return ""
}

func cpuFlavor() string {
	if runtime.GOARCH == "amd64" {
		return "x86"
	}
	return runtime.GOARCH
}

// siteOf has no GPU, because workloads get none. GET /locations calls the CPU "cpu".
func (s *Service) siteOf(name string) site {
	return site{
		Location: s.Regions.Location(name),
		names:    slices.DeleteFunc(s.Regions.Names(), func(n string) bool { return !s.Regions.Same(n, name) }),
		flavors:  []Flavor{{Type: "cpu", Name: cpuFlavor()}, {Type: "cpu", Name: "cpu"}},
	}
}

// load fails for a missing policy, so that nothing runs without its limits.
func (s *Service) load(ctx context.Context, workspace string, names []string) (list []*resource, err error) {
	for _, name := range names {
		r, err := s.policies.Get(ctx, workspace, name)
		if errs.Is(err, errs.NotExist) {
			return nil, errs.Invalidf("policy %.64q not found; an administrator must create it first", name)
		} else if err != nil {
			return nil, err
		}
		list = append(list, r)
	}
	return list, nil
}

// Place implements deploy.Placer.
func (s *Service) Place(ctx context.Context, a deploy.Attachment) (string, error) {
	policies, err := s.load(ctx, a.Workspace, a.Policies)
	if err != nil {
		return "", err
	}
	return s.place(a, policies)
}

func (s *Service) place(a deploy.Attachment, policies []*resource) (string, error) {
	var specs []Spec
	for _, p := range policies {
		if kinds := p.Spec.ResourceTypes; len(kinds) > 0 && !slices.Contains(kinds, a.Kind) {
			return "", errs.Invalidf("policy %s applies only to: %s; add %s to its resourceTypes", p.Name, strings.Join(kinds, ", "), a.Kind)
		}
		specs = append(specs, p.Spec)
	}
	candidates, failed := []string{a.Region}, ""
	if a.Region == "" {
		candidates = s.Regions.Names()
	}
	for _, name := range candidates {
		if failed = unmet(specs, s.siteOf(name)); failed == "" {
			return name, nil
		}
	}
	advice := "the only flavor is cpu " + cpuFlavor()
	if failed == typeLocation {
		advice = "the operator sets the continent and country of a region with --region-locations"
	}
	return "", errs.Invalidf("the %s policies of %s %s exclude region %s; %s", failed, a.Kind, a.Name, strings.Join(candidates, ", "), advice)
}
