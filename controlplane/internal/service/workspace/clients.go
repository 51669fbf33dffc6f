package workspace

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
)

// Client is a service account: a name for programs.
type Client struct {
	ID          string `json:"client_id" readOnly:"true"`
	Secret      string `json:"client_secret,omitempty" readOnly:"true" doc:"Shown once, when the account is made"`
	Name        string `json:"name" maxLength:"63"`
	Description string `json:"description" maxLength:"1000"`
	Role        string `json:"role,omitempty" enum:"admin,member" doc:"What it may do in the workspace; a new one is a member"`
	CreatedAt   string `json:"created_at" readOnly:"true"`
	UpdatedAt   string `json:"updated_at" readOnly:"true"`
}

// APIKey is a key that stands for an account.
type APIKey struct {
	ID        string `json:"id,omitempty" readOnly:"true"`
	Name      string `json:"name,omitempty" maxLength:"63"`
	Text      string `json:"apiKey,omitempty" readOnly:"true" doc:"The key itself, shown once, when it is made"`
	Sub       string `json:"sub,omitempty" readOnly:"true"`
	SubType   string `json:"sub_type,omitempty" readOnly:"true"`
	ExpiresIn string `json:"expires_in,omitempty" doc:"How long it is good, such as 12h, 30d or 4w; the default is for ever"`
	ExpiresAt string `json:"expires_at,omitempty" readOnly:"true"`
	Owner
}

func (s *Service) clientRoutes() []api.Route {
	one := "/service_accounts/{clientId}"
	routes := []api.Route{
		{
			Method: http.MethodGet, Path: "/service_accounts", ID: "GetWorkspaceServiceAccounts",
			Doc: "List the service accounts of the workspace.", Reply: Client{}, Paged: api.BareArray, Do: s.clients,
		},
		{
			Method: http.MethodPost, Path: "/service_accounts", ID: "CreateWorkspaceServiceAccount",
			Doc:    "Create a service account. Its secret is shown once.",
			Access: api.Admin, Body: Client{}, Reply: Client{}, Do: s.createClient,
		},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateWorkspaceServiceAccount",
			Doc:    "Change name, description and role of a service account. A name or role that is left out stays.",
			Access: api.Admin, Body: Client{}, Reply: Client{}, Do: s.updateClient,
		},
		{
			Method: http.MethodDelete, Path: one, ID: "DeleteWorkspaceServiceAccount",
			Doc: "Delete a service account with its keys and tokens.", Access: api.Admin, Reply: Client{}, Do: s.deleteClient,
		},
	}
	return append(routes, s.keyRoutes(one, "ServiceAccount", "a service account", s.client)...)
}

// owner finds the account whose keys a path is about.
type owner func(context.Context, *api.Request) (*identity.AccountRecord, error)

func (s *Service) keyRoutes(path, kind, whose string, of owner) []api.Route {
	path += "/api_keys"
	return []api.Route{
		{
			Method: http.MethodGet, Path: path, ID: "ListApiKeysFor" + kind,
			Doc: "List the API keys of " + whose + ".", Reply: APIKey{}, Paged: api.BareArray, Do: s.keys(of),
		},
		{
			Method: http.MethodPost, Path: path, ID: "CreateApiKeyFor" + kind,
			Doc: "Create an API key of " + whose + ". It is shown once.", Body: APIKey{}, Reply: APIKey{}, Do: s.createKey(of),
		},
		{
			Method: http.MethodDelete, Path: path + "/{apiKeyId}", ID: "DeleteApiKeyFor" + kind,
			Doc: "End an API key of " + whose + ".", Reply: Deleted{}, Do: s.deleteKey(of),
		},
	}
}

func renderClient(a *identity.AccountRecord, workspace string) Client {
	return Client{
		ID: a.Name, Name: a.Spec.Name, Description: a.Spec.Description, Role: string(a.Spec.Roles[workspace]),
		CreatedAt: stamp(a.Meta.CreatedAt), UpdatedAt: stamp(a.Meta.UpdatedAt),
	}
}

// client is the service account that a path names.
func (s *Service) client(ctx context.Context, r *api.Request) (*identity.AccountRecord, error) {
	a, err := s.Directory.Member(ctx, r.Path["clientId"], r.Workspace)
	if err == nil && a.Spec.Kind != identity.ServiceAccount {
		return nil, errs.E("client", errs.NotExist, "service account "+a.Name+" not found", nil)
	}
	return a, err
}

func (s *Service) clients(ctx context.Context, r *api.Request) (any, error) {
	members, err := s.Directory.Members(ctx, r.Workspace, identity.ServiceAccount)
	list := []Client{}
	for _, a := range members {
		list = append(list, renderClient(a, r.Workspace))
	}
	return list, err
}

func (s *Service) createClient(ctx context.Context, r *api.Request) (any, error) {
	in := r.Body.(*Client)
	if in.Name == "" {
		return nil, errs.E("client", errs.Invalid, "name is missing", nil)
	}
	a, secret, err := s.Directory.CreateClient(ctx, r.Workspace, in.Name, in.Description)
	if err == nil && in.Role != "" {
		a, err = s.Directory.SetRole(ctx, a.Name, r.Workspace, identity.Role(in.Role))
	}
	if err != nil {
		return nil, err
	}
	out := renderClient(a, r.Workspace)
	out.Secret = secret
	return out, nil
}

func (s *Service) updateClient(ctx context.Context, r *api.Request) (any, error) {
	a, err := s.client(ctx, r)
	if err != nil {
		return nil, err
	}
	in := r.Body.(*Client)
	if a, err = s.Directory.Describe(ctx, a.Name, in.Name, in.Description); err == nil && in.Role != "" {
		a, err = s.Directory.SetRole(ctx, a.Name, r.Workspace, identity.Role(in.Role))
	}
	if err != nil {
		return nil, err
	}
	return renderClient(a, r.Workspace), nil
}

func (s *Service) deleteClient(ctx context.Context, r *api.Request) (any, error) {
	a, err := s.client(ctx, r)
	if err != nil {
		return nil, err
	}
	_, err = s.Directory.Leave(ctx, a.Name, r.Workspace)
	return renderClient(a, r.Workspace), err
}

// ownOrAdmin lets people manage their own keys and administrators all. A key of
// an administrator opens everything that they may: only they make one.
func ownOrAdmin(r *api.Request, a *identity.AccountRecord) error {
	if r.Principal.Role == identity.RoleAdmin || r.Principal.ID == a.Name {
		return nil
	}
	return errs.E("key", errs.Access, "only workspace administrators can manage other accounts' keys", nil)
}

func (s *Service) keys(of owner) func(context.Context, *api.Request) (any, error) {
	return func(ctx context.Context, r *api.Request) (any, error) {
		a, err := of(ctx, r)
		if err == nil {
			err = ownOrAdmin(r, a)
		}
		if err != nil {
			return nil, err
		}
		records, err := s.Directory.Keys(ctx, a, r.Workspace)
		list := []APIKey{}
		for _, k := range records {
			list = append(list, renderKey(k, a))
		}
		return list, err
	}
}

func renderKey(k *identity.KeyRecord, a *identity.AccountRecord) APIKey {
	out := APIKey{ID: k.Name, Name: k.Spec.Name, Sub: a.Name, SubType: string(a.Spec.Kind), Owner: ownerOf(k.Meta)}
	if !k.Spec.Expires.IsZero() {
		out.ExpiresAt = stamp(k.Spec.Expires)
	}
	return out
}

func (s *Service) createKey(of owner) func(context.Context, *api.Request) (any, error) {
	return func(ctx context.Context, r *api.Request) (any, error) {
		in := r.Body.(*APIKey)
		ttl, err := readTTL(in.ExpiresIn)
		if err != nil {
			return nil, err
		}
		a, err := of(ctx, r)
		if err == nil {
			err = ownOrAdmin(r, a)
		}
		if err != nil {
			return nil, err
		}
		k, text, err := s.Directory.CreateKey(ctx, a, r.Principal, in.Name, ttl)
		if err != nil {
			return nil, err
		}
		out := renderKey(k, a)
		out.Text, out.ExpiresIn = text, in.ExpiresIn
		return out, nil
	}
}

func (s *Service) deleteKey(of owner) func(context.Context, *api.Request) (any, error) {
	return func(ctx context.Context, r *api.Request) (any, error) {
		a, err := of(ctx, r)
		if err == nil {
			err = ownOrAdmin(r, a)
		}
		if err != nil {
			return nil, err
		}
		return Deleted{Message: "API key deleted"}, s.Directory.DeleteKey(ctx, a, r.Workspace, r.Path["apiKeyId"])
	}
}

// readTTL reads a duration such as 30d; "" is 0, for ever.
func readTTL(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	ttl, err := units.ParseDuration(text)
	if err != nil {
		return 0, errs.E("key", errs.Invalid, "expires_in: "+err.Error(), nil)
	}
	return ttl, nil
}
