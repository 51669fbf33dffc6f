package preview

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

const (
	maxPreviews = 100 // of a sandbox
	maxTokens   = 1000
	tokenTTL    = 24 * time.Hour // unless the request names an expiry
)

// Preview is the public form of a preview.
type Preview struct {
	Metadata PreviewMetadata `json:"metadata"`
	Spec     PreviewSpec     `json:"spec"`
	Status   string          `json:"status,omitempty" readOnly:"true"`
}

// PreviewMetadata identifies a preview or a token.
type PreviewMetadata struct {
	Name         string `json:"name,omitempty" maxLength:"64"`
	DisplayName  string `json:"displayName,omitempty" maxLength:"63"`
	PreviewName  string `json:"previewName,omitempty" readOnly:"true"`
	ResourceName string `json:"resourceName,omitempty" readOnly:"true"`
	ResourceType string `json:"resourceType,omitempty" readOnly:"true"`
	Workspace    string `json:"workspace,omitempty" readOnly:"true"`
	CreatedAt    string `json:"createdAt,omitempty" readOnly:"true"`
	UpdatedAt    string `json:"updatedAt,omitempty" readOnly:"true"`
}

// PreviewToken opens a private preview.
type PreviewToken struct {
	Metadata PreviewMetadata  `json:"metadata"`
	Spec     PreviewTokenSpec `json:"spec"`
}

// PreviewTokenSpec holds the value and the expiry of a token.
type PreviewTokenSpec struct {
	ExpiresAt string `json:"expiresAt,omitempty" doc:"The default is in 24 hours"`
	Token     string `json:"token,omitempty" readOnly:"true"`
	Expired   bool   `json:"expired" readOnly:"true"`
}

// PreviewTokenDeleted confirms a deletion.
type PreviewTokenDeleted struct {
	Message string `json:"message"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const all, one = "/sandboxes/{sandboxName}/previews", "/sandboxes/{sandboxName}/previews/{previewName}"
	return append([]api.Route{
		{
			Method: http.MethodGet, Path: all, ID: "ListSandboxPreviews",
			Doc: "List the previews of a sandbox.", Reply: Preview{}, Paged: api.BareArray, Do: s.list,
		},
		{Method: http.MethodPost, Path: all, ID: "CreateSandboxPreview", Doc: "Publish a port of a sandbox.", Body: Preview{}, Reply: Preview{}, Do: s.create,
			Query: []api.Param{{Name: "force", Enum: []string{"true", "false"}, Doc: "true replaces a preview of the same name, and its tokens"}}},
		{Method: http.MethodGet, Path: one, ID: "GetSandboxPreview", Doc: "Get a preview.", Reply: Preview{}, Do: s.get},
		{Method: http.MethodPut, Path: one, ID: "UpdateSandboxPreview", Doc: "Replace the spec of a preview.", Body: Preview{}, Reply: Preview{}, Do: s.update},
		{Method: http.MethodDelete, Path: one, ID: "DeleteSandboxPreview", Doc: "Delete a preview and close its connections.", Reply: Preview{}, Do: s.delete},
		{
			Method: http.MethodGet, Path: one + "/tokens", ID: "ListSandboxPreviewTokens",
			Doc: "List the tokens of a preview.", Reply: PreviewToken{}, Paged: api.BareArray, Do: s.listTokens,
		},
		{
			Method: http.MethodPost, Path: one + "/tokens", ID: "CreateSandboxPreviewToken",
			Doc: "Create a token.", Body: PreviewToken{}, Reply: PreviewToken{}, Do: s.createToken,
		},
		{
			Method: http.MethodDelete, Path: one + "/tokens/{tokenName}", ID: "DeleteSandboxPreviewToken",
			Doc: "Delete tokens by name or value, and close the preview's connections.", Reply: PreviewTokenDeleted{}, Do: s.deleteToken,
		},
	}, s.domainRoutes()...)
}

func (s *Service) find(ctx context.Context, req *api.Request) (*resource, error) {
	uid, err := s.Sandboxes.UID(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	r, err := s.previews.Get(ctx, uid, req.Path["previewName"])
	if err == nil && expired(r) {
		return nil, errs.E("", errs.NotExist, "preview "+r.Name+" has expired", nil)
	}
	return r, err
}

// claim fails if another preview has the host of r. It must be called within write.
func (s *Service) claim(ctx context.Context, r *resource) error {
	other := s.routes[r.Spec.Host]
	if other == nil || other.Workspace == r.Workspace && other.Name == r.Name {
		return nil
	}
	uid, err := s.Sandboxes.UID(ctx, other.Spec.Workspace, other.Spec.Sandbox)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	if uid == other.Workspace && !expired(other.resource) {
		return errs.E("", errs.Exist, "another preview has the host "+r.Spec.Host, nil)
	}
	return s.remove(ctx, other.resource)
}

func (s *Service) create(ctx context.Context, req *api.Request) (any, error) {
	in, sandbox := req.Body.(*Preview), req.Path["sandboxName"]
	uid, err := s.Sandboxes.UID(ctx, req.Workspace, sandbox)
	if err != nil {
		return nil, err
	}
	r := &resource{
		Workspace: uid, Name: in.Metadata.Name, Meta: kernel.Meta{DisplayName: in.Metadata.DisplayName},
		Spec: stored{Workspace: req.Workspace, Sandbox: sandbox},
	}
	err = s.write(ctx, func() error {
		if err := object.CheckName("preview", r.Name); err != nil {
			return err
		}
		if err := s.apply(ctx, r, in.Spec); err != nil {
			return err
		}
		if err := s.claim(ctx, r); err != nil {
			return err
		}
		count := 0
		err := s.previews.Each(ctx, uid, func(old *resource) error {
			if expired(old) || old.Name == r.Name && req.Query.Get("force") == "true" {
				return s.remove(ctx, old)
			}
			count++
			return nil
		})
		if err != nil || count >= maxPreviews {
			if err != nil {
				return err
			}
			return errs.Invalidf("a sandbox can have %d previews and sessions; delete one first", maxPreviews)
		}
		if err = s.previews.Create(ctx, r); err == nil {
			s.publish(r)
		}
		return err
	})
	return s.render(req, r), err
}

// change updates the preview that req names.
func (s *Service) change(ctx context.Context, req *api.Request, edit func(*resource) error) (r *resource, err error) {
	err = s.write(ctx, func() error {
		old, err := s.find(ctx, req)
		if err != nil {
			return err
		}
		if r, err = s.previews.Update(ctx, old.Workspace, old.Name, edit); err != nil {
			return err
		}
		if r.Spec.Host != old.Spec.Host {
			s.unpublish(old)
		}
		s.publish(r)
		return nil
	})
	return r, err
}

func (s *Service) update(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*Preview)
	r, err := s.change(ctx, req, func(r *resource) error {
		if cmp.Or(in.Metadata.Name, r.Name) != r.Name {
			return errs.Invalidf("cannot rename preview %s", r.Name)
		}
		r.Meta.DisplayName = cmp.Or(in.Metadata.DisplayName, r.Meta.DisplayName)
		if err := s.apply(ctx, r, in.Spec); err != nil {
			return err
		}
		return s.claim(ctx, r)
	})
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) get(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	return s.render(req, r), nil
}

func (s *Service) list(ctx context.Context, req *api.Request) (any, error) {
	uid, err := s.Sandboxes.UID(ctx, req.Workspace, req.Path["sandboxName"])
	if err != nil {
		return nil, err
	}
	var list []Preview
	err = s.previews.Each(ctx, uid, func(r *resource) error {
		if !expired(r) {
			list = append(list, s.render(req, r))
		}
		return nil
	})
	return list, err
}

func (s *Service) delete(ctx context.Context, req *api.Request) (any, error) {
	var out Preview
	err := s.write(ctx, func() error {
		r, err := s.find(ctx, req)
		if err != nil {
			return err
		}
		out = s.render(req, r)
		out.Status = "DELETING"
		return s.remove(ctx, r)
	})
	return out, err
}

func (s *Service) createToken(ctx context.Context, req *api.Request) (_ any, err error) {
	in, id := req.Body.(*PreviewToken), kernel.NewUID()
	t := token{ID: id, Name: cmp.Or(in.Metadata.Name, "token-"+id), Expires: time.Now().Add(tokenTTL).UTC()}
	if in.Spec.ExpiresAt != "" {
		if t.Expires, err = parseFuture("spec.expiresAt", in.Spec.ExpiresAt); err != nil {
			return nil, err
		}
	}
	r, err := s.change(ctx, req, func(r *resource) error {
		r.Spec.Tokens = slices.DeleteFunc(r.Spec.Tokens, func(old token) bool { return time.Now().After(old.Expires) })
		if r.Spec.Tokens = append(r.Spec.Tokens, t); len(r.Spec.Tokens) > maxTokens {
			return errs.Invalidf("a preview can have %d unexpired tokens; reuse or delete one", maxTokens)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.renderToken(r, t), nil
}

func (s *Service) listTokens(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.find(ctx, req)
	if err != nil {
		return nil, err
	}
	var list []PreviewToken
	for _, t := range r.Spec.Tokens {
		list = append(list, s.renderToken(r, t))
	}
	return list, nil
}

func (s *Service) deleteToken(ctx context.Context, req *api.Request) (any, error) {
	_, err := s.change(ctx, req, func(r *resource) error {
		before, name := len(r.Spec.Tokens), req.Path["tokenName"]
		r.Spec.Tokens = slices.DeleteFunc(r.Spec.Tokens, func(t token) bool { return t.Name == name || s.tokenValue(r, t) == name })
		if len(r.Spec.Tokens) == before {
			return errs.E("", errs.NotExist, "preview "+r.Name+" has no token with this name or value", nil)
		}
		return nil
	})
	return PreviewTokenDeleted{"Token deleted"}, err
}

func metadata(r *resource, name string) PreviewMetadata {
	return PreviewMetadata{Name: name, ResourceName: r.Spec.Sandbox, ResourceType: "sandbox", Workspace: r.Spec.Workspace}
}

func (s *Service) render(req *api.Request, r *resource) Preview {
	out := Preview{Metadata: metadata(r, r.Name), Spec: r.Spec.Spec, Status: "DEPLOYED"}
	m := &out.Metadata
	m.DisplayName, m.CreatedAt, m.UpdatedAt = cmp.Or(r.Meta.DisplayName, r.Name), object.Time(r.Meta.CreatedAt), object.Time(r.Meta.UpdatedAt)
	if gateway, err := url.Parse(s.Gateway(req.Base)); err == nil {
		out.Spec.URL = gateway.Scheme + "://" + r.Spec.Host
		if gateway.Port() != "" {
			out.Spec.URL = gateway.Scheme + "://" + net.JoinHostPort(r.Spec.Host, gateway.Port())
		}
	}
	return out
}

func (s *Service) renderToken(r *resource, t token) PreviewToken {
	out := PreviewToken{metadata(r, t.Name), PreviewTokenSpec{object.Time(t.Expires), s.tokenValue(r, t), time.Now().After(t.Expires)}}
	out.Metadata.PreviewName = r.Name
	return out
}
