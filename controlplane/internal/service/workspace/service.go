// Package workspace offers what belongs to no other service: workspaces, who may
// use them, tokens, and the places where things run.
package workspace

import (
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
)

// Service is the service of workspaces. Safe for concurrent use; set the fields
// before.
type Service struct {
	Directory *identity.Directory
	// Regions are the names that clients may ask for, the default one first.
	Regions []string
	// Locate says where a region is; nil means unknown.
	Locate func(name string) region.Location
	// EgressAvailable means that the operator has configured egress addresses.
	EgressAvailable bool
	// S3Endpoint returns the URL of the drives' buckets for a request's Base; nil if there is none.
	S3Endpoint func(base string) string
}

// Deleted is the answer to a deletion of something that has no form of its own.
type Deleted struct {
	Message string `json:"message"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	routes := append(s.workspaceRoutes(), s.userRoutes()...)
	routes = append(routes, s.clientRoutes()...)
	routes = append(routes, s.tokenRoutes()...)
	return append(append(routes, s.deviceRoutes()...), s.placeRoutes()...)
}

func (s *Service) placeRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/locations", ID: "ListLocations",
			Doc: "List the places where things run.", Reply: Location{}, Paged: api.BareArray, Do: s.locations,
		},
		{
			Method: http.MethodGet, Path: "/configuration", ID: "GetConfiguration",
			Doc: "Say what this installation offers.", Reply: Configuration{}, Access: api.Public, Do: s.configuration,
		},
	}
}

// stamp writes a time as the protocol does.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// Owner says when something was made and changed, and by whom.
type Owner struct {
	CreatedAt string `json:"createdAt,omitempty" readOnly:"true"`
	UpdatedAt string `json:"updatedAt,omitempty" readOnly:"true"`
	CreatedBy string `json:"createdBy,omitempty" readOnly:"true"`
	UpdatedBy string `json:"updatedBy,omitempty" readOnly:"true"`
}

func ownerOf(m kernel.Meta) Owner {
	return Owner{stamp(m.CreatedAt), stamp(m.UpdatedAt), m.CreatedBy, m.UpdatedBy}
}
