package serving

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Connections gives out credentials.
type Connections interface {
	Open(ctx context.Context, workspace, name string) (outbound.Connection, error)
}

// Catalog has the prebuilt MCP servers.
type Catalog interface {
	// Find returns the recipe of the server that a function means, or "". It fails if
	// the server needs a variable that is not among those named.
	Find(image string, integrations, variables []string) (recipe string, err error)
	// Source returns the archive to build.
	Source(recipe string) ([]byte, error)
}

// binding is what a revision takes from connections and the catalog.
type binding struct {
	Connections []string `json:"connections,omitempty"`
	// Versions changes with the connections, so that an update starts new instances.
	Versions string `json:"connectionVersions,omitempty"`
	Recipe   string `json:"recipe,omitempty"` // from which the catalog built the image
}

// place applies the request's policies to r, and returns its region.
func (s *Service) place(ctx context.Context, r *resource, in *DeploymentSpec) (string, error) {
	if in.Policies != nil {
		r.Spec.Policies = in.Policies
	}
	wanted := cmp.Or(in.Region, r.Spec.Region)
	region, err := s.Regions.Choose(wanted)
	if err != nil || len(r.Spec.Policies) == 0 {
		return region, err
	}
	return s.Policies.Place(ctx, deploy.Attachment{Target: s.target(r), Region: wanted, Policies: r.Spec.Policies})
}

// bind resolves the connections of a request, and its entry in the catalog, if any.
func (s *Service) bind(ctx context.Context, req *api.Request, base revision) (b binding, err error) {
	in := &req.Body.(*Deployment).Spec
	b.Connections = in.Connections
	if in.Connections == nil {
		b.Connections = base.Connections
	}
	if s.Kind != "function" && len(b.Connections) > 0 {
		return b, errs.Invalidf("only functions have integrationConnections; an agent calls models and functions instead")
	}
	var integrations, variables []string
	for _, name := range b.Connections {
		c, err := s.Connections.Open(ctx, req.Workspace, name)
		if err != nil {
			return b, err
		}
		b.Versions += fmt.Sprintf("%s.%d ", c.UID, c.Generation)
		integrations = append(integrations, c.Integration)
		variables = slices.AppendSeq(slices.AppendSeq(variables, maps.Keys(c.Config)), maps.Keys(c.Secret))
	}
	envs := in.Runtime.Envs
	if envs == nil {
		envs = base.Envs
	}
	for _, e := range envs {
		variables = append(variables, e.Name)
	}
	switch image := in.Runtime.Image; {
	case upload.Requested(req), s.Kind != "function", s.Catalog == nil:
	case base.Image != "" && (image == "" || image == base.Image):
		b.Recipe = base.Recipe
	default:
		b.Recipe, err = s.Catalog.Find(image, integrations, variables)
	}
	return b, err
}

// checkExposure keeps members from reading a connection's secrets with code, variables
// or files of their own. They can run a catalog server with the connection made for it.
func (s *Service) checkExposure(ctx context.Context, req *api.Request, rev revision) error {
	if len(rev.Connections) == 0 || req.Principal.Role == identity.RoleAdmin {
		return nil
	}
	if len(rev.Connections) == 1 && rev.Recipe != "" && len(rev.Envs)+len(rev.Drives)+len(rev.Volumes) == 0 {
		env, integrations, err := s.connectionEnv(ctx, req.Workspace, rev)
		if err != nil {
			return err
		}
		var variables []string
		for _, e := range env {
			variables = append(variables, e.Name)
		}
		if recipe, _ := s.Catalog.Find("", integrations, variables); recipe == rev.Recipe {
			return nil
		}
	}
	return errs.E("", errs.Access, "only administrators may give a connection to a function with its own code, variables or storage", nil)
}

// connectionEnv returns the variables of a revision's connections, and their integrations.
func (s *Service) connectionEnv(ctx context.Context, workspace string, rev revision) (env []node.Env, integrations []string, err error) {
	for _, name := range rev.Connections {
		c, err := s.Connections.Open(ctx, workspace, name)
		if err != nil {
			return nil, nil, err
		}
		integrations = append(integrations, c.Integration)
		for _, values := range []map[string]string{c.Config, c.Secret} {
			for name, value := range values {
				env = append(env, node.Env{Name: name, Value: value})
			}
		}
	}
	return env, integrations, nil
}

// Attachments lists the policies and connections of a workspace's resources.
func (s *Service) Attachments(ctx context.Context, workspace string) (list []deploy.Attachment, err error) {
	err = s.resources.Each(ctx, workspace, func(r *resource) error {
		a := deploy.Attachment{Target: s.target(r), Region: r.Spec.Region, Policies: r.Spec.Policies}
		for _, rev := range r.Spec.Revisions {
			if r.Status.Routing.has(rev.ID) || rollingOut(r) && r.Spec.Routing.has(rev.ID) {
				a.Connections = append(a.Connections, rev.Connections...)
			}
		}
		list = append(list, a)
		return nil
	})
	return list, err
}

// PoliciesOf returns the names of a resource's policies.
func (s *Service) PoliciesOf(ctx context.Context, workspace, name string) ([]string, error) {
	r, err := s.resources.Get(ctx, workspace, name)
	if err != nil {
		return nil, err
	}
	return r.Spec.Policies, nil
}
