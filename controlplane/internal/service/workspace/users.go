package workspace

import (
	"context"
	"net/http"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
)

// User is a person with a role in the workspace.
type User struct {
	Sub           string `json:"sub"`
	Email         string `json:"email"`
	Role          string `json:"role"`
	Accepted      bool   `json:"accepted"`
	EmailVerified bool   `json:"email_verified"`
}

// Invitation names a person who shall have a role.
type Invitation struct {
	Email string `json:"email" required:"true" minLength:"3" maxLength:"254" pattern:"^[^@\\s/]+@[^@\\s/]+$" patternDescription:"an e-mail address"`
	Role  string `json:"role,omitempty" enum:"admin,member" doc:"The default is member"`
}

// NewRole is the role that a person shall have.
type NewRole struct {
	Role string `json:"role" required:"true" enum:"admin,member"`
}

func (s *Service) userRoutes() []api.Route {
	one := "/users/{subOrEmail}"
	routes := []api.Route{
		{
			Method: http.MethodGet, Path: "/users", ID: "ListWorkspaceUsers",
			Doc: "List the people in the workspace.", Reply: User{}, Paged: api.BareArray, Do: s.users,
		},
		{
			Method: http.MethodPost, Path: "/users", ID: "InviteWorkspaceUser",
			Doc:    "Let a person into the workspace. Nothing is sent: make an API key for them.",
			Access: api.Admin, Body: Invitation{}, Reply: User{}, Do: s.invite,
		},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateWorkspaceUserRole", Doc: "Change the role of a person.",
			Access: api.Admin, Body: NewRole{}, Reply: User{}, Do: s.changeRole,
		},
		{
			Method: http.MethodDelete, Path: one, ID: "RemoveWorkspaceUser",
			Doc: "Take a person out of the workspace.", Access: api.Admin, Reply: Deleted{}, Do: s.removeUser,
		},
	}
	return append(routes, s.keyRoutes(one, "User", "a person", s.user)...)
}

func renderUser(a *identity.AccountRecord, workspace string) User {
	return User{Sub: a.Name, Email: a.Spec.Name, Role: string(a.Spec.Roles[workspace]), Accepted: true, EmailVerified: true}
}

// user is the person whom a path names.
func (s *Service) user(ctx context.Context, r *api.Request) (*identity.AccountRecord, error) {
	id := r.Path["subOrEmail"]
	if strings.Contains(id, "@") {
		id = identity.UserID(id)
	}
	a, err := s.Directory.Member(ctx, id, r.Workspace)
	if err == nil && a.Spec.Kind != identity.User {
		return nil, errs.E("user", errs.NotExist, "no user "+id+" in the workspace", nil)
	}
	return a, err
}

func (s *Service) users(ctx context.Context, r *api.Request) (any, error) {
	members, err := s.Directory.Members(ctx, r.Workspace, identity.User)
	list := []User{}
	for _, a := range members {
		list = append(list, renderUser(a, r.Workspace))
	}
	return list, err
}

func (s *Service) invite(ctx context.Context, r *api.Request) (any, error) {
	in := r.Body.(*Invitation)
	if _, err := s.Directory.Member(ctx, identity.UserID(in.Email), r.Workspace); err == nil {
		return nil, errs.E("user", errs.Exist, in.Email+" is already a member of the workspace", nil)
	}
	role := identity.RoleMember
	if in.Role != "" {
		role = identity.Role(in.Role)
	}
	a, err := s.Directory.Invite(ctx, r.Workspace, in.Email, role)
	if err != nil {
		return nil, err
	}
	return renderUser(a, r.Workspace), nil
}

func (s *Service) changeRole(ctx context.Context, r *api.Request) (any, error) {
	a, err := s.user(ctx, r)
	if err != nil {
		return nil, err
	}
	role := identity.Role(r.Body.(*NewRole).Role)
	if role != identity.RoleAdmin {
		if err := s.keepAdmin(ctx, a.Name, r.Workspace); err != nil {
			return nil, err
		}
	}
	if a, err = s.Directory.SetRole(ctx, a.Name, r.Workspace, role); err != nil {
		return nil, err
	}
	return renderUser(a, r.Workspace), nil
}

func (s *Service) removeUser(ctx context.Context, r *api.Request) (any, error) {
	a, err := s.user(ctx, r)
	if err != nil {
		return nil, err
	}
	return Deleted{Message: a.Spec.Name + " has left the workspace"}, s.expel(ctx, a.Name, r.Workspace)
}

// expel takes an account out of a workspace that others administrate, too.
func (s *Service) expel(ctx context.Context, id, workspace string) error {
	if err := s.keepAdmin(ctx, id, workspace); err != nil {
		return err
	}
	_, err := s.Directory.Leave(ctx, id, workspace)
	return err
}

// keepAdmin refuses to take the last administrator from a workspace: nobody
// could let anybody in again.
func (s *Service) keepAdmin(ctx context.Context, id, workspace string) error {
	people, err := s.Directory.Members(ctx, workspace, identity.User)
	if err != nil {
		return err
	}
	is, others := false, 0
	for _, a := range people {
		if a.Spec.Roles[workspace] == identity.RoleAdmin {
			is = is || a.Name == id
			others++
		}
	}
	if is && others == 1 {
		return errs.E("user", errs.Busy, "this is the only administrator of the workspace; appoint another first", nil)
	}
	return nil
}
