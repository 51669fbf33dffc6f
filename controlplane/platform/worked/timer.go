// Package worked is the example of docs/design/adding-a-service.md: timers, a kind of
// resource with a life of its own. No program has it.
//
// This package is not a supported API.
package worked

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
)

// Timer is the public form: the OpenAPI document is made from it.
type Timer struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     Wanted          `json:"spec"`
	Status   string          `json:"status,omitempty" readOnly:"true" doc:"RUNNING or RUNG"`
}

// Wanted is what users want; it is stored as it is.
type Wanted struct {
	Seconds int `json:"seconds" minimum:"1" maximum:"3600" required:"true" doc:"When it rings after its creation"`
}

// Seen is what the reconciler has seen.
type Seen struct {
	Rung time.Time `json:"rung,omitzero"`
}

type resource = kernel.Resource[Wanted, Seen]

// Service is the service of timers.
type Service struct {
	Timers *kernel.Collection[Wanted, Seen]
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	return []api.Route{
		{Method: http.MethodPost, Path: "/timers", ID: "CreateTimer", Doc: "Create a timer.", Body: Timer{}, Reply: Timer{}, Do: s.create},
		{Method: http.MethodGet, Path: "/timers", ID: "ListTimers", Doc: "List timers.", Reply: Timer{}, Paged: api.Pages, Do: s.list},
	}
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Timer)
	if err := object.CheckName("timer", in.Metadata.Name); err != nil {
		return nil, err
	}
	r := &resource{Workspace: req.Workspace, Name: in.Metadata.Name, Spec: in.Spec, Phase: "RUNNING"}
	in.Metadata.Apply(&r.Meta, req.Principal)
	if err := s.Timers.Create(ctx, r); err != nil {
		return nil, err
	}
	return render(r), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	page, err := s.Timers.List(ctx, req.Workspace, req.List, nil)
	if err != nil {
		return nil, err
	}
	return api.ListOf(page, render), nil
}

func render(r *resource) Timer {
	return Timer{Metadata: object.MetadataOf(r.Workspace, r.Name, r.Meta), Spec: r.Spec, Status: r.Phase}
}

// Reconcile implements kernel.Reconciler. It may be cut off anywhere, and is
// then called again.
func (s *Service) Reconcile(_ context.Context, r *resource) (next time.Time, err error) {
	rings := r.Meta.CreatedAt.Add(time.Duration(r.Spec.Seconds) * time.Second)
	if time.Now().Before(rings) {
		return rings, nil
	}
	if r.Status.Rung.IsZero() {
		r.Phase, r.Status.Rung = "RUNG", rings
		r.Note(kernel.Event{Type: "rung", Status: r.Phase})
	}
	return time.Time{}, nil
}
