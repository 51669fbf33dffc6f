// Package identity knows who asks: people, service accounts and workloads, by
// API key, OAuth client or token.
//
// This package is not a supported API.
package identity

import "context"

// Kind is the kind of a principal.
type Kind string

// The kinds of principals.
const (
	User           Kind = "user"
	ServiceAccount Kind = "service_account"
	Workload       Kind = "workload" // something that the platform itself runs
)

// Role is what a principal may do in a workspace.
type Role string

// The roles.
const (
	RoleAdmin  Role = "admin"
	RoleMember Role = "member"
	// RoleWorkload is that of workloads: they use what their workspace lets them,
	// and manage nothing, or they could take what permissions deny them.
	RoleWorkload Role = "workload"
)

// Principal is who sent a request.
type Principal struct {
	Kind      Kind
	ID        string // unique for ever
	Name      string // for people: e-mail address, name of the account or workload
	Workspace string // to which the credential belongs
	Role      Role
	// Bound: the credential is good in this workspace only, whatever else the
	// account may do.
	Bound bool
	// Place and Labels of a workload: see WorkloadIdentity.
	Place  string
	Labels map[string]string

	key string // the id of the API key that it has shown, if any
}

// WorkloadIdentity is something that the platform runs.
type WorkloadIdentity struct {
	ID        string // unique for ever
	Workspace string
	Place     string // where the run plane has it below its workspace: sandboxes/NAME
	Name      string
	Labels    map[string]string // for drives' permissions
}

// Workloads tells what runs.
type Workloads interface {
	// Find returns a workload as it is now. errs.NotExist: it runs no longer.
	Find(ctx context.Context, w WorkloadIdentity) (WorkloadIdentity, error)
}
