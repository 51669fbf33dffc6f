package drive

import (
	"context"
	"net/http"
	"slices"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/object"
)

// Drive is the public form of a drive.
type Drive struct {
	Metadata  object.Metadata `json:"metadata" required:"true"`
	Spec      Spec            `json:"spec"`
	Status    string          `json:"status,omitempty" readOnly:"true"`
	State     PublicState     `json:"state,omitzero" readOnly:"true"`
	Events    []object.Event  `json:"events,omitempty" readOnly:"true"`
	ForkOf    string          `json:"forkOf,omitempty" readOnly:"true" doc:"In lists: the drive of this workspace from which it was forked"`
	ForkState string          `json:"forkState,omitempty" readOnly:"true" enum:"unchanged,changed,merged,undone,orphaned,unknown" doc:"In lists, for a fork: changed if its diff lists anything, otherwise whether its parent has merged it"`
	ExpiresAt string          `json:"expiresAt,omitempty" readOnly:"true" doc:"When this fork will be deleted"`
	EndsWith  string          `json:"endsWith,omitempty" readOnly:"true" doc:"The workload whose end also ends this fork, such as sandbox/coder"`
}

// Spec is what a user wants of a drive.
type Spec struct {
	Region string `json:"region,omitempty" doc:"Where it is; workloads that mount it must be there too"`
	Size   uint64 `json:"size,omitempty" maximum:"1073741824" doc:"Quota in GiB; unlimited by default"`
	TTL    string `json:"ttl,omitempty" doc:"In an update of a fork: delete it so long from now, such as 24h, or never"`
	// Permissions are told apart as absent (keep them) and empty (none).
	Permissions []Permission `json:"permissions,omitempty" doc:"Who may use it, at most 3 rules, the first that fits decides; none: every workload of the workspace"`
}

// Deleted is the answer to a deletion.
type Deleted struct {
	Message string `json:"message"`
	Name    string `json:"name"`
}

// Access is a token that names a drive.
type Access struct {
	Token string `json:"access_token"`
	Type  string `json:"token_type"`
	Life  int    `json:"expires_in" doc:"Seconds"`
}

// Keys are those that check such tokens.
type Keys struct {
	Keys []identity.PublicKey `json:"keys"`
}

func (s *Service) render(req *api.Request, r *resource) Drive {
	status := deployed
	if r.Status.Drive == 0 {
		status = deploying
	}
	return Drive{
		State:     s.S3.stateOf(req, r),
		Metadata:  object.MetadataOf(r.Workspace, r.Name, r.Meta),
		Spec:      Spec{Region: r.Spec.Region, Size: r.Spec.Size, Permissions: r.Spec.Permissions},
		Status:    status,
		ExpiresAt: object.Time(r.Spec.Expires),
		EndsWith:  lifetimeOf(r).EndsWith,
		Events:    object.Events(r.Events),
	}
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	if s.Meta == nil {
		return s.driveRoutes()
	}
	return slices.Concat(s.driveRoutes(), s.snapshotRoutes(), s.forkRoutes(), s.diffRoutes(), s.historyRoutes(), s.lockRoutes(), s.settingRoutes(), s.gitRoutes())
}

func (s *Service) driveRoutes() []api.Route {
	return []api.Route{
		{Method: http.MethodGet, Path: "/drives", ID: "ListDrives", Access: api.Workload,
			Doc: "List the drives of the workspace.", Reply: Drive{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{
				{Name: "externalId", Doc: "Only drives with this external id"},
				api.LabelParam,
				{Name: "status", Doc: "Only drives with one of these statuses"},
				{Name: "group", Doc: "List each fork below its parent; sort then applies among the forks of one drive", Enum: []string{"forks"}},
			}},
		{
			Method: http.MethodPost, Path: "/drives", ID: "CreateDrive", Access: api.Workload,
			Doc: "Create a drive.", Body: Drive{}, Reply: Drive{}, Do: s.create,
		},
		{Method: http.MethodGet, Path: "/drives/{driveName}", ID: "GetDrive", Access: api.Workload, Doc: "Get a drive.", Reply: Drive{}, Do: s.read},
		{
			Method: http.MethodGet, Path: "/drives/by-external-id/{externalId}", ID: "GetDriveByExternalId",
			Access: api.Workload, Doc: "Get the newest drive with an external id.", Reply: Drive{}, Do: s.external,
		},
		{
			Method: http.MethodPut, Path: "/drives/{driveName}", ID: "UpdateDrive",
			Doc:  "Change labels, display name and permissions of a drive. What is left out stays.",
			Body: Drive{}, Reply: Drive{}, Do: s.update,
		},
		{
			Method: http.MethodDelete, Path: "/drives/{driveName}", ID: "DeleteDrive",
			Doc: "Delete a drive and everything in it, at once.", Reply: Deleted{}, Do: s.delete,
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/access-token", ID: "CreateDriveAccessToken", Access: api.Workload,
			Doc:   "Get a bearer token for the drive's S3 bucket. It lasts two hours, and the drive's permissions apply to the caller.",
			Reply: Access{}, Do: s.access,
		},
		{
			Method: http.MethodGet, Path: "/drives/jwks.json", ID: "GetDriveJWKS",
			Doc: "Get the keys that check tokens of drives.", Access: api.Public, Reply: Keys{}, Do: s.keys,
		},
	}
}

func (s *Service) read(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.get(ctx, req.Workspace, req.Path["driveName"])
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) access(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.get(ctx, req.Workspace, req.Path["driveName"])
	if err != nil {
		return nil, err
	}
	token, err := s.bucketToken(ctx, req, r)
	return Access{Token: token, Type: "Bearer", Life: int(identity.AccessLife.Seconds())}, err
}

func (s *Service) keys(context.Context, *api.Request) (any, error) {
	return Keys{s.Issuer.PublicKeys()}, nil
}
