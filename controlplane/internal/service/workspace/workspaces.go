package workspace

import (
	"cmp"
	"context"
	"maps"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Workspace is the public form of a workspace.
type Workspace struct {
	Name        string            `json:"name,omitempty" pattern:"^[a-z0-9]+(-[a-z0-9]+)*$" patternDescription:"lower-case letters, digits and single hyphens between them" maxLength:"49" doc:"Unique and for good"`
	DisplayName string            `json:"displayName,omitempty" maxLength:"63" doc:"Name for people; the default is the name"`
	Labels      map[string]string `json:"labels,omitempty" doc:"Words of yours"`
	ID          string            `json:"id,omitempty" readOnly:"true"`
	AccountID   string            `json:"accountId,omitempty" readOnly:"true"`
	Status      string            `json:"status,omitempty" readOnly:"true"`
	Owner
}

// Wanted is a name that somebody would like to have.
type Wanted struct {
	Name string `json:"name" required:"true"`
}

func (s *Service) workspaceRoutes() []api.Route {
	one := "/workspaces/{workspaceName}"
	return []api.Route{
		{Method: http.MethodGet, Path: "/workspaces", ID: "ListWorkspaces", Doc: "List your workspaces.", Reply: Workspace{}, Paged: api.BareArray, Do: s.list},
		{
			Method: http.MethodPost, Path: "/workspaces", ID: "CreateWorkspace",
			Doc:    "Create a workspace, of which you are the administrator.",
			Access: api.Admin, Body: Workspace{}, Reply: Workspace{}, Do: s.create,
		},
		{
			Method: http.MethodPost, Path: "/workspaces/availability", ID: "CheckWorkspaceAvailability",
			Doc: "Tell whether a workspace can have a name.", Body: Wanted{}, Reply: true, Do: s.available,
		},
		{Method: http.MethodGet, Path: one, ID: "GetWorkspace", Doc: "Get a workspace of yours.", Reply: Workspace{}, Do: s.get},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateWorkspace",
			Doc:  "Change display name and labels of a workspace. What is left out stays.",
			Body: Workspace{}, Reply: Workspace{}, Do: s.update,
		},
		{Method: http.MethodDelete, Path: one + "/leave", ID: "LeaveWorkspace", Doc: "Give up your role in a workspace.", Reply: Workspace{}, Do: s.leave},
	}
}

func render(w *identity.WorkspaceRecord) Workspace {
	return Workspace{
		Name: w.Name, DisplayName: cmp.Or(w.Meta.DisplayName, w.Name), Labels: w.Meta.Labels, ID: w.UID, AccountID: "local",
		Status: "ready", Owner: ownerOf(w.Meta),
	}
}

// mine returns a workspace in which the sender has a role, and the role.
func (s *Service) mine(ctx context.Context, r *api.Request) (*identity.WorkspaceRecord, identity.Role, error) {
	name, role := r.Path["workspaceName"], r.Principal.Role
	if name != r.Workspace {
		a, err := s.Directory.Member(ctx, r.Principal.ID, name)
		if errs.Is(err, errs.NotExist) || r.Principal.Bound {
			return nil, "", errs.E("workspace", errs.NotExist, "you are not a member of workspace "+name, nil)
		}
		if err != nil {
			return nil, "", err
		}
		role = a.Spec.Roles[name]
	}
	w, err := s.Directory.GetWorkspace(ctx, name)
	return w, role, err
}

func (s *Service) list(ctx context.Context, r *api.Request) (any, error) {
	records, err := s.Directory.Workspaces(ctx, r.Principal)
	list := []Workspace{}
	for _, w := range records {
		list = append(list, render(w))
	}
	return list, err
}

func (s *Service) get(ctx context.Context, r *api.Request) (any, error) {
	w, _, err := s.mine(ctx, r)
	if err != nil {
		return nil, err
	}
	return render(w), nil
}

func (s *Service) create(ctx context.Context, r *api.Request) (any, error) {
	in := r.Body.(*Workspace)
	if in.Name == "" {
		return nil, errs.E("workspace", errs.Invalid, "name is missing", nil)
	}
	if r.Principal.Kind == identity.Workload {
		return nil, errs.E("workspace", errs.Access, "workloads cannot create workspaces", nil)
	}
	meta := kernel.Meta{DisplayName: in.DisplayName, Labels: in.Labels, CreatedBy: r.Principal.Name, UpdatedBy: r.Principal.Name}
	w, err := s.Directory.CreateWorkspace(ctx, in.Name, meta)
	if errs.Is(err, errs.Exist) {
		return nil, errs.E("workspace", errs.Exist, "workspace "+in.Name+" already exists", nil)
	}
	if err != nil {
		return nil, err
	}
	if err := s.Directory.Join(ctx, r.Principal.ID, in.Name, identity.RoleAdmin); err != nil {
		return nil, err
	}
	return render(w), nil
}

func (s *Service) available(ctx context.Context, r *api.Request) (any, error) {
	_, err := s.Directory.GetWorkspace(ctx, r.Body.(*Wanted).Name)
	if errs.Is(err, errs.NotExist) {
		return true, nil
	}
	return false, err
}

func (s *Service) update(ctx context.Context, r *api.Request) (any, error) {
	_, role, err := s.mine(ctx, r)
	if err != nil {
		return nil, err
	}
	if role != identity.RoleAdmin {
		return nil, errs.E("workspace", errs.Access, "only workspace administrators can change it", nil)
	}
	in := r.Body.(*Workspace)
	w, err := s.Directory.UpdateWorkspace(ctx, r.Path["workspaceName"], func(m *kernel.Meta) {
		m.DisplayName = cmp.Or(in.DisplayName, m.DisplayName)
		if in.Labels != nil {
			m.Labels = maps.Clone(in.Labels)
		}
		m.UpdatedBy = r.Principal.Name
	})
	if err != nil {
		return nil, err
	}
	return render(w), nil
}

func (s *Service) leave(ctx context.Context, r *api.Request) (any, error) {
	w, _, err := s.mine(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := s.expel(ctx, r.Principal.ID, w.Name); err != nil {
		return nil, err
	}
	return render(w), nil
}
