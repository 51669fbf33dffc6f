// Package console is the web console: its static files, and the API routes about
// the cluster and the usage of drives. The files in web are served as they are.
package console

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/fuseclient"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// requestTimeout bounds the calls to the storage servers that one request makes.
const requestTimeout = 30 * time.Second

// FilesSession is the mount point that the sessions of the REST routes about files report. The file
// browser opens one for each request, so they are not counted as mounts.
const FilesSession = "(console)"

// Storage is the console's access to the storage cluster.
type Storage struct {
	Meta *metaclient.Client
	Link *fuseclient.Link // for the routes about files and the MCP tools, which are other services
	// Status returns the output of `agentdrive status --json`.
	Status func(context.Context) ([]byte, error)
}

// Service provides the console's API routes. Safe for concurrent use.
type Service struct {
	Storage *Storage // nil disables the routes about storage
	// OperatorWorkspace is the workspace whose administrators may see the cluster.
	// Any administrator can create another workspace, so the role is not enough.
	OperatorWorkspace string
	Version           string
	FindDrive         func(ctx context.Context, workspace, name string) (meta.DriveInfo, error)
	// Workloads returns the running workloads of a workspace by instance ID.
	Workloads func(ctx context.Context, workspace string) (map[string]Workload, error)

	status  statusCache
	traffic traffic
}

// Session describes the caller.
type Session struct {
	ID        string `json:"id"`
	Name      string `json:"name"`
	Kind      string `json:"kind" enum:"user,service_account"`
	Workspace string `json:"workspace"`
	Role      string `json:"role" enum:"admin,member"`
	Operator  bool   `json:"operator" doc:"May see the cluster"`
	Version   string `json:"version" doc:"Of the server"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	routes := []api.Route{{Method: http.MethodGet, Path: "/whoami", ID: "WhoAmI", Doc: "Describe the caller.", Reply: Session{}, Do: s.whoAmI}}
	if s.Storage == nil {
		return routes
	}
	for _, r := range []api.Route{
		{Path: "/cluster", ID: "GetCluster",
			Doc:    "Get the health, capacity and throughput of the storage cluster. For administrators of the default workspace.",
			Access: api.Admin, Reply: Cluster{}, Do: s.cluster},
		{Path: "/drive-usage", ID: "ListDriveUsage", Doc: "Get the size and latest throughput of several drives. Unknown names are omitted.",
			Reply: DriveUsage{}, Paged: api.BareArray, Do: s.listUsage, Query: []api.Param{{Name: "drives", Doc: "Up to 200 names, separated by commas"}}},
		{
			Path: "/drives/{driveName}/usage", ID: "GetDriveUsage",
			Doc: "Get the size, mounts and recent throughput of a drive.", Reply: DriveUsage{}, Do: s.getUsage,
		},
	} {
		do := r.Do
		r.Method, r.Do = http.MethodGet, func(ctx context.Context, req *api.Request) (any, error) {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			return do(ctx, req)
		}
		routes = append(routes, r)
	}
	return routes
}

func (s *Service) isOperator(p identity.Principal) bool {
	return p.Role == identity.RoleAdmin && p.Workspace == s.OperatorWorkspace
}

func (s *Service) whoAmI(_ context.Context, req *api.Request) (any, error) {
	p := req.Principal
	return Session{
		ID: p.ID, Name: p.Name, Kind: string(p.Kind), Workspace: p.Workspace, Role: string(p.Role),
		Operator: s.Storage != nil && s.isOperator(p), Version: s.Version,
	}, nil
}
