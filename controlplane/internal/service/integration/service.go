// Package integration keeps the credentials of outside services. Secrets are
// stored encrypted and leave the control plane only toward their users.
package integration

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const mask = "********"

// Connection is the public form of a connection.
type Connection struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     ConnectionSpec  `json:"spec"`
}

// ConnectionSpec is the desired state. An update keeps a map that it omits.
type ConnectionSpec struct {
	Integration string            `json:"integration,omitempty" maxLength:"64" doc:"See GET /integrations; any other name holds variables for functions"`
	Config      map[string]string `json:"config,omitempty"`
	Secret      map[string]string `json:"secret,omitempty" doc:"Values are returned masked; a masked value keeps the stored one"`
}

type stored struct {
	Integration string              `json:"integration"`
	Config      map[string]string   `json:"config,omitempty"`
	Secret      []manifest.Variable `json:"secret,omitempty"` // encrypted
}

type resource = kernel.Resource[stored, struct{}]

// Secrets encrypts values, bound to a scope and their names.
type Secrets interface {
	// Seal keeps the stored form of a masked value.
	Seal(scope string, v manifest.Variable, stored []manifest.Variable) (manifest.Variable, error)
	Open(scope string, v manifest.Variable) (string, error)
}

// Config configures a Service.
type Config struct {
	Records kernel.Records
	Secrets Secrets
	Guard   outbound.Guard
	Known   []outbound.Integration
	// Users lists the resources that are bound to a connection, as KIND/NAME.
	Users func(ctx context.Context, workspace, connection string) ([]string, error)
}

// Service is the API of connections.
type Service struct {
	Config
	connections *kernel.Collection[stored, struct{}]
}

// New returns the service.
func New(c Config) *Service {
	return &Service{Config: c, connections: kernel.NewCollection[stored, struct{}](c.Records, "connection")}
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const all, one = "/integrations/connections", "/integrations/connections/{name}"
	return []api.Route{
		{Method: http.MethodGet, Path: "/integrations", ID: "ListIntegrations",
			Doc: "List the known integrations.", Reply: outbound.Integration{}, Paged: api.BareArray,
			Do: func(context.Context, *api.Request) (any, error) { return s.Known, nil }},
		{
			Method: http.MethodGet, Path: "/integrations/{name}", ID: "GetIntegration",
			Doc: "Get the fields of an integration.", Reply: outbound.Integration{}, Do: s.describe,
		},
		{
			Method: http.MethodGet, Path: all, ID: "ListIntegrationConnections", Doc: "List connections.",
			Access: api.Admin, Reply: Connection{}, Paged: api.BareArray, Do: s.list,
		},
		{
			Method: http.MethodPost, Path: all, ID: "CreateIntegrationConnection", Doc: "Store credentials.",
			Access: api.Admin, Body: Connection{}, Reply: Connection{}, Do: s.create,
		},
		{
			Method: http.MethodGet, Path: one, ID: "GetIntegrationConnection",
			Doc: "Get a connection, with masked secrets.", Access: api.Admin, Reply: Connection{}, Do: s.get,
		},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateIntegrationConnection", Doc: "Change settings or secrets.",
			Access: api.Admin, Body: Connection{}, Reply: Connection{}, Do: s.update,
		},
		{
			Method: http.MethodDelete, Path: one, ID: "DeleteIntegrationConnection",
			Doc: "Delete a connection that nothing uses.", Access: api.Admin, Reply: Connection{}, Do: s.delete,
		},
	}
}

func (s *Service) known(name string) (outbound.Integration, bool) {
	i := slices.IndexFunc(s.Known, func(k outbound.Integration) bool { return strings.EqualFold(k.Name, name) })
	if i < 0 {
		return outbound.Integration{}, false
	}
	return s.Known[i], true
}

func (s *Service) describe(_ context.Context, req *api.Request) (any, error) {
	if k, ok := s.known(req.Path["name"]); ok {
		return k, nil
	}
	return nil, errs.E("", errs.NotExist, fmt.Sprintf("integration %.64q not found", req.Path["name"]), nil)
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	r := &resource{Workspace: req.Workspace, Name: req.Body.(*Connection).Metadata.Name}
	if err := object.CheckName("connection", r.Name); err != nil {
		return nil, err
	}
	if err := s.apply(req, r); err != nil {
		return nil, err
	}
	return render(r, s.connections.Create(ctx, r))
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	return render(s.connections.Update(ctx, req.Workspace, req.Path["name"], func(r *resource) error { return s.apply(req, r) }))
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	return render(s.connections.Get(ctx, req.Workspace, req.Path["name"]))
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	var list []Connection
	err := s.connections.Each(ctx, req.Workspace, func(r *resource) error {
		c, err := render(r, nil)
		list = append(list, c)
		return err
	})
	return list, err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.connections.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	users, err := s.Users(ctx, r.Workspace, r.Name)
	if err != nil {
		return nil, err
	}
	if len(users) > 0 {
		return nil, errs.E("", errs.Busy, fmt.Sprintf("connection %s is used by %.400s; delete or change them first", r.Name, strings.Join(users, ", ")), nil)
	}
	return render(r, s.connections.Remove(ctx, r))
}

func render(r *resource, err error) (Connection, error) {
	if err != nil {
		return Connection{}, err
	}
	spec := ConnectionSpec{Integration: r.Spec.Integration, Config: r.Spec.Config, Secret: map[string]string{}}
	for _, v := range r.Spec.Secret {
		spec.Secret[v.Name] = mask
	}
	return Connection{Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta), Spec: spec}, nil
}

func scope(r *resource) string { return r.Workspace + "/connections/" + r.Name }

// Open returns a connection with its secrets. A missing one is errs.Invalid: it is
// the reference to it that is wrong.
func (s *Service) Open(ctx context.Context, workspace, name string) (outbound.Connection, error) {
	r, err := s.connections.Get(ctx, workspace, name)
	if errs.Is(err, errs.NotExist) {
		return outbound.Connection{}, errs.Invalidf("integration connection %.64q not found; an administrator must create it first", name)
	} else if err != nil {
		return outbound.Connection{}, err
	}
	return s.open(r)
}

// All returns the connections to one integration in all workspaces.
func (s *Service) All(ctx context.Context, integration string) (list []outbound.Connection, err error) {
	err = s.connections.Each(ctx, "", func(r *resource) error {
		if r.Spec.Integration != integration {
			return nil
		}
		c, err := s.open(r)
		list = append(list, c)
		return err
	})
	return list, err
}

func (s *Service) open(r *resource) (c outbound.Connection, err error) {
	c = outbound.Connection{
		Workspace: r.Workspace, Name: r.Name, UID: r.UID, Generation: r.Generation,
		Integration: r.Spec.Integration, Config: maps.Clone(r.Spec.Config), Secret: map[string]string{},
	}
	for _, v := range r.Spec.Secret {
		if c.Secret[v.Name], err = s.Secrets.Open(scope(r), v); err != nil {
			return c, errs.Invalidf("cannot decrypt connection %s with this cluster key; set its secrets again", r.Name)
		}
	}
	return c, nil
}
