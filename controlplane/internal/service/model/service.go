// Package model is the model gateway: named endpoints that pass requests to a
// provider with the workspace's credentials, and count their tokens.
package model

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// Model is the public form of a model.
type Model struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     Spec            `json:"spec"`
	Status   string          `json:"status,omitempty" readOnly:"true" doc:"DEPLOYED or DEACTIVATED"`
}

// Spec is the desired state. An update keeps the fields that it omits.
type Spec struct {
	Enabled     *bool    `json:"enabled,omitempty"`
	Connections []string `json:"integrationConnections,omitempty" maxItems:"1" doc:"The connection to the provider"`
	Runtime     Runtime  `json:"runtime,omitempty"`
	Policies    []string `json:"policies,omitempty" maxItems:"16"`
	Fallbacks   []string `json:"fallbacks,omitempty" maxItems:"4" doc:"Models that are tried in order when the provider fails"`
	Timeout     int      `json:"timeout,omitempty" minimum:"0" maximum:"3600" doc:"Seconds until the provider must start its response; the default is 600"`
}

// Runtime names the model at its provider.
type Runtime struct {
	Type         string `json:"type,omitempty" doc:"The default is the connection's integration"`
	Model        string `json:"model,omitempty" maxLength:"256" doc:"The provider's name for it; replaces the one in requests"`
	Organization string `json:"organization,omitempty" maxLength:"128" doc:"On Hugging Face, the owner of a model whose name has no slash"`
	Generation   string `json:"generation,omitempty" doc:"Sent by clients; there is only one"`
}

// Offer is a model that a provider offers.
type Offer struct {
	ID   string `json:"id"`
	Name string `json:"name"`
}

type stored struct {
	Disabled   bool     `json:"disabled,omitempty"`
	Connection string   `json:"connection"`
	Type       string   `json:"type"`
	Model      string   `json:"model"`
	Policies   []string `json:"policies,omitempty"`
	Fallbacks  []string `json:"fallbacks,omitempty"`
	Timeout    int      `json:"timeout,omitempty"`
}

type resource = kernel.Resource[stored, struct{}]

// Connections gives out credentials.
type Connections interface {
	Open(ctx context.Context, workspace, name string) (outbound.Connection, error)
}

// Policies enforces policies.
type Policies interface {
	deploy.Placer
	// Reserve admits a request under the token policies of the workload at place.
	// The caller must call settle once, with what the request used.
	Reserve(ctx context.Context, workspace, place string, policies []string, estimate call.Tokens) (settle func(call.Tokens), err error)
}

// Config configures a Service.
type Config struct {
	Records     kernel.Records
	Connections Connections
	Policies    Policies
	Transport   http.RoundTripper
	Region      string // in which the gateway runs
	// CallerPolicies returns the policies of the agent, function or job at place.
	CallerPolicies func(ctx context.Context, workspace, place string) ([]string, error)
	// Gateway returns the gateway's URL for a client that reached the API at base.
	Gateway func(base string) string
}

// Service is the API and the gateway backend of models. It keeps no state in
// memory, so a change applies to the next request on every replica.
type Service struct {
	Config
	models *kernel.Collection[stored, struct{}]
}

// New returns the service.
func New(c Config) *Service {
	return &Service{Config: c, models: kernel.NewCollection[stored, struct{}](c.Records, "model")}
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const one = "/models/{name}"
	return []api.Route{
		{Method: http.MethodGet, Path: "/models", ID: "ListModels", Doc: "List models.", Access: api.Workload, Reply: Model{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{{Name: "status", Doc: "Only these statuses", Many: true, Enum: []string{"DEPLOYED", "DEACTIVATED"}}}},
		{
			Method: http.MethodPost, Path: "/models", ID: "CreateModel",
			Doc: "Create an endpoint for a provider's model.", Body: Model{}, Reply: Model{}, Do: s.create,
		},
		{Method: http.MethodGet, Path: one, ID: "GetModel", Doc: "Get a model.", Access: api.Workload, Reply: Model{}, Do: s.get},
		{Method: http.MethodPut, Path: one, ID: "UpdateModel", Doc: "Change a model.", Body: Model{}, Reply: Model{}, Do: s.update},
		{Method: http.MethodDelete, Path: one, ID: "DeleteModel", Doc: "Delete a model that is no other's fallback.", Reply: Model{}, Do: s.delete},
		{Method: http.MethodGet, Path: "/integrations/connections/{name}/models",
			ID: "ListIntegrationConnectionModels", Doc: "Ask the provider for its models.",
			Reply: Offer{}, Paged: api.BareArray, Do: s.offers},
	}
}

// apply validates a request and writes it to r.
func (s *Service) apply(ctx context.Context, req *api.Request, r *resource) error {
	in, spec := req.Body.(*Model), &r.Spec
	if cmp.Or(in.Metadata.Name, r.Name) != r.Name {
		return errs.Invalidf("cannot rename model %s", r.Name)
	}
	if len(in.Spec.Connections) > 0 && in.Spec.Connections[0] != spec.Connection {
		spec.Connection, spec.Type = in.Spec.Connections[0], ""
	}
	if in.Spec.Enabled != nil {
		spec.Disabled = !*in.Spec.Enabled
	}
	if in.Spec.Policies != nil {
		spec.Policies = in.Spec.Policies
	}
	if in.Spec.Fallbacks != nil {
		spec.Fallbacks = in.Spec.Fallbacks
	}
	spec.Model, spec.Timeout = cmp.Or(strings.TrimSpace(in.Spec.Runtime.Model), spec.Model), cmp.Or(in.Spec.Timeout, spec.Timeout)
	if spec.Connection == "" || spec.Model == "" {
		return errs.Invalidf("set spec.integrationConnections to one connection, and spec.runtime.model to the provider's name for the model")
	}
	if strings.Contains(spec.Model, "..") {
		return errs.Invalidf(`spec.runtime.model must not contain ".."`) // some providers take it in the path
	}
	u, err := s.upstreamOf(ctx, r.Workspace, spec.Connection, spec.Model)
	if err := cmp.Or(in.Metadata.Check(), err); err != nil {
		return err
	}
	spec.Type = cmp.Or(strings.ToLower(in.Spec.Runtime.Type), spec.Type, u.name)
	if p, _ := providerOf(spec.Type); p.name != u.name {
		return errs.Invalidf("spec.runtime.type is %.40q, but connection %s is to %s; omit the type", spec.Type, spec.Connection, u.name)
	}
	if owner := in.Spec.Runtime.Organization; owner != "" && u.name != "huggingface" {
		return errs.Invalidf("spec.runtime.organization applies only to Hugging Face; remove it")
	} else if owner != "" && !strings.Contains(spec.Model, "/") {
		spec.Model = owner + "/" + spec.Model
	}
	for _, name := range spec.Fallbacks {
		if _, err := s.models.Get(ctx, r.Workspace, name); name == r.Name || errs.Is(err, errs.NotExist) {
			return errs.Invalidf("spec.fallbacks: %.64q is not another model of this workspace", name)
		} else if err != nil {
			return err
		}
	}
	if _, err := s.Policies.Place(ctx, s.attachment(r)); err != nil {
		return err
	}
	r.Phase = "DEPLOYED"
	if spec.Disabled {
		r.Phase = "DEACTIVATED"
	}
	in.Metadata.Apply(&r.Meta, req.Principal)
	return nil
}

func (s *Service) attachment(r *resource) deploy.Attachment {
	return deploy.Attachment{
		Target: deploy.Target{Workspace: r.Workspace, Kind: "model", Name: r.Name},
		Region: s.Region, Policies: r.Spec.Policies, Connections: []string{r.Spec.Connection},
	}
}

// Attachments lists the policies and connections of a workspace's models.
func (s *Service) Attachments(ctx context.Context, workspace string) (list []deploy.Attachment, err error) {
	err = s.models.Each(ctx, workspace, func(r *resource) error {
		list = append(list, s.attachment(r))
		return nil
	})
	return list, err
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	r := &resource{Workspace: req.Workspace, Name: req.Body.(*Model).Metadata.Name}
	if err := object.CheckName("model", r.Name); err != nil {
		return nil, err
	}
	if err := s.apply(ctx, req, r); err != nil {
		return nil, err
	}
	if err := s.models.Create(ctx, r); err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.models.Update(ctx, req.Workspace, req.Path["name"], func(r *resource) error { return s.apply(ctx, req, r) })
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.models.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	page, err := s.models.List(ctx, req.Workspace, req.List, nil)
	return api.ListOf(page, func(r *resource) Model { return s.render(req, r) }), err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.models.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, err
	}
	err = s.models.Each(ctx, r.Workspace, func(other *resource) error {
		if slices.Contains(other.Spec.Fallbacks, r.Name) {
			return errs.E("", errs.Busy, "model "+r.Name+" is a fallback of "+other.Name+"; change that first", nil)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.render(req, r), s.models.Remove(ctx, r)
}

func (s *Service) render(req *api.Request, r *resource) Model {
	out := Model{Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta), Status: r.Phase, Spec: Spec{
		Enabled: new(!r.Spec.Disabled), Connections: []string{r.Spec.Connection}, Policies: r.Spec.Policies, Fallbacks: r.Spec.Fallbacks,
		Timeout: r.Spec.Timeout, Runtime: Runtime{Type: r.Spec.Type, Model: r.Spec.Model},
	}}
	out.Metadata.URL = s.Gateway(req.Base) + "/" + r.Workspace + "/models/" + r.Name
	return out
}

func (s *Service) offers(ctx context.Context, req *api.Request) (any, error) {
	u, err := s.upstreamOf(ctx, req.Workspace, req.Path["name"], "")
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	// Others list everything at once.
	page := map[string]string{"anthropic": "limit=1000", "gemini": "pageSize=1000", "cohere": "page_size=1000"}[u.name]
	ask := (&http.Request{Method: http.MethodGet, URL: &url.URL{RawQuery: page}}).WithContext(ctx)
	res, err := s.send(&request{Request: ask, op: operation{path: "models"}}, u, 20*time.Second)
	if err != nil {
		return nil, &api.Problem{Status: http.StatusBadGateway, Message: err.Error()}
	}
	defer res.Body.Close()
	var reply struct{ Data, Models []Offer }
	if !res.succeeded() || json.NewDecoder(io.LimitReader(res.Body, maxParsed)).Decode(&reply) != nil {
		return nil, &api.Problem{
			Status: http.StatusBadGateway,
			Message: fmt.Sprintf("the provider sent no list of models (status %d); check the connection's key and endpoint",
				res.StatusCode),
		}
	}
	list := append(reply.Data, reply.Models...)
	for i, o := range list {
		id := strings.TrimPrefix(cmp.Or(o.ID, o.Name), "models/")
		list[i] = Offer{ID: id, Name: id}
	}
	return list, nil
}
