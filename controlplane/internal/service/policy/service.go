// Package policy limits where workloads run and how many tokens they use.
//
// Tokens are counted in one record for each workload. A request reserves an
// estimate there before it is sent, and replaces it by the real count afterward.
// So concurrent requests on any number of replicas cannot all pass the same check,
// and a crash cannot lose a count.
package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
)

// Policy is the public form of a policy.
type Policy struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     Spec            `json:"spec"`
	Usage    map[string]int  `json:"usage,omitempty" readOnly:"true" doc:"How many models, agents, functions and jobs have it"`
}

// User is a resource to which a policy is attached.
type User struct {
	Name   string  `json:"name"`
	Tokens *Budget `json:"tokens,omitempty" doc:"Only for a maxToken policy"`
}

// Budget is the state of a token limit in the current window.
type Budget struct {
	call.Tokens
	Total    int64  `json:"total"`
	Reserved int64  `json:"reserved" doc:"For requests in flight"`
	Exceeded bool   `json:"exceeded"`
	ResetsAt string `json:"resetsAt"`
}

type resource = kernel.Resource[Spec, struct{}]

// Config configures a Service.
type Config struct {
	Records kernel.Records
	Regions region.Regions
	// Attachments lists all resources of a workspace that can have policies.
	Attachments func(ctx context.Context, workspace string) ([]deploy.Attachment, error)
}

// Service is the API and the enforcement of policies.
type Service struct {
	Config
	policies *kernel.Collection[Spec, struct{}]

	mu       sync.Mutex
	accounts map[string]*account // by ledger key
}

// New returns the service.
func New(c Config) *Service {
	return &Service{Config: c, policies: kernel.NewCollection[Spec, struct{}](c.Records, "policy"), accounts: map[string]*account{}}
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const one = "/policies/{name}"
	return []api.Route{
		{Method: http.MethodGet, Path: "/policies", ID: "ListPolicies", Doc: "List policies.", Reply: Policy{}, Paged: api.Pages, Do: s.list},
		{
			Method: http.MethodPost, Path: "/policies", ID: "CreatePolicy", Doc: "Create a policy.",
			Access: api.Admin, Body: Policy{}, Reply: Policy{}, Do: s.create,
		},
		{Method: http.MethodGet, Path: one, ID: "GetPolicy", Doc: "Get a policy.", Reply: Policy{}, Do: s.get},
		{
			Method: http.MethodPut, Path: one, ID: "UpdatePolicy", Doc: "Replace a policy's rules.",
			Access: api.Admin, Body: Policy{}, Reply: Policy{}, Do: s.update,
		},
		{
			Method: http.MethodDelete, Path: one, ID: "DeletePolicy",
			Doc: "Delete a policy that is not attached.", Access: api.Admin, Reply: Policy{}, Do: s.delete,
		},
		{
			Method: http.MethodGet, Path: one + "/usages", ID: "GetPolicyUsages",
			Doc: "List the resources that have a policy, by kind, with their token counts.", Reply: map[string][]User{}, Do: s.usages,
		},
	}
}

// users returns the resources that have a policy.
func users(all []deploy.Attachment, policy string) []deploy.Attachment {
	return slices.DeleteFunc(slices.Clone(all), func(a deploy.Attachment) bool { return !slices.Contains(a.Policies, policy) })
}

func (s *Service) find(ctx context.Context, req *api.Request) (*resource, []deploy.Attachment, error) {
	r, err := s.policies.Get(ctx, req.Workspace, req.Path["name"])
	if err != nil {
		return nil, nil, err
	}
	all, err := s.Attachments(ctx, r.Workspace)
	return r, users(all, r.Name), err
}

func render(r *resource, attached []deploy.Attachment) Policy {
	out := Policy{
		Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta), Spec: r.Spec,
		Usage: map[string]int{"models": 0, "agents": 0, "functions": 0, "jobs": 0},
	}
	for _, a := range attached {
		out.Usage[a.Kind+"s"]++
	}
	return out
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Policy)
	if err := errors.Join(object.CheckName("policy", in.Metadata.Name), in.Metadata.Check(), in.Spec.normalize(s.Regions)); err != nil {
		return nil, err
	}
	r := &resource{Workspace: req.Workspace, Name: in.Metadata.Name, Spec: in.Spec}
	in.Metadata.Apply(&r.Meta, req.Principal)
	if err := s.policies.Create(ctx, r); err != nil {
		return nil, err
	}
	return render(r, nil), nil
}

// update refuses rules that an attached workload would break, because workloads cannot move.
func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Policy)
	r, attached, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(in.Metadata.Check(), in.Spec.normalize(s.Regions)); err != nil {
		return nil, err
	}
	if cmp.Or(in.Metadata.Name, r.Name) != r.Name {
		return nil, errs.Invalidf("cannot rename policy %s", r.Name)
	}
	r.Spec = in.Spec
	for _, a := range attached {
		others, err := s.load(ctx, r.Workspace, slices.DeleteFunc(slices.Clone(a.Policies), func(name string) bool { return name == r.Name }))
		if err != nil {
			return nil, err
		}
		if _, err := s.place(a, append(others, r)); err != nil {
			return nil, errs.E("", errs.Busy, fmt.Sprintf("detach the policy from %s first: %s", a.Place(), api.PublicText(err)), nil)
		}
	}
	r, err = s.policies.Update(ctx, r.Workspace, r.Name, func(r *resource) error {
		in.Metadata.Apply(&r.Meta, req.Principal)
		r.Spec = in.Spec
		return nil
	})
	if err != nil {
		return nil, err
	}
	return render(r, attached), nil
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	r, attached, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	return render(r, attached), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	all, err := s.Attachments(ctx, req.Workspace)
	if err != nil {
		return nil, err
	}
	page, err := s.policies.List(ctx, req.Workspace, req.List, nil)
	return api.ListOf(page, func(r *resource) Policy { return render(r, users(all, r.Name)) }), err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	r, attached, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	if len(attached) > 0 {
		return nil, errs.E("", errs.Busy, fmt.Sprintf("policy %s is attached to %s; detach it first", r.Name, attached[0].Place()), nil)
	}
	return render(r, nil), s.policies.Remove(ctx, r)
}

func (s *Service) usages(ctx context.Context, req *api.Request) (any, error) {
	r, attached, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	out := map[string][]User{"models": {}, "agents": {}, "functions": {}, "jobs": {}}
	for _, a := range attached {
		user := User{Name: a.Name}
		if r.Spec.Type == typeTokens {
			if user.Tokens, err = s.budget(ctx, a, r.Spec.MaxTokens); err != nil {
				return nil, err
			}
		}
		out[a.Kind+"s"] = append(out[a.Kind+"s"], user)
	}
	return out, nil
}

func (s *Service) budget(ctx context.Context, a deploy.Attachment, limit MaxTokens) (*Budget, error) {
	l, _, err := readLedger(ctx, s.Records, ledgerKey(a.Workspace, a.Place()))
	if err != nil {
		return nil, err
	}
	l.expire(time.Now(), "")
	l.open([]MaxTokens{limit}, time.Now())
	w, reserved := l.Windows[limit.window()], l.reserved()
	return &Budget{
		Tokens: w.Used, Total: w.Used.Input + w.Used.Output, Reserved: reserved.Input + reserved.Output,
		Exceeded: limit.reached(w.Used), ResetsAt: object.Time(w.End),
	}, nil
}
