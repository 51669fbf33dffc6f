package volume

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/template"
)

// Template is the public form of a volume template.
type Template struct {
	Metadata object.Metadata   `json:"metadata"`
	Spec     TemplateSpec      `json:"spec"`
	State    TemplateState     `json:"state,omitempty" readOnly:"true"`
	Versions []TemplateVersion `json:"versions,omitempty" readOnly:"true"`
}

// TemplateSpec is what a user wants of a template.
type TemplateSpec struct {
	Description string `json:"description,omitempty" maxLength:"1024"`
	DefaultSize uint64 `json:"defaultSize,omitempty" maximum:"8388608" doc:"MiB, for volumes that are created without a size"`
}

// TemplateState summarizes the versions of a template.
type TemplateState struct {
	Status        string `json:"status" enum:"created,ready"`
	LatestVersion string `json:"latestVersion,omitempty"`
	VersionCount  int    `json:"versionCount"`
	UploadedAt    string `json:"lastVersionUploadedAt,omitempty"`
}

// TemplateVersion is one uploaded archive.
type TemplateVersion struct {
	Name         string `json:"name"`
	TemplateName string `json:"templateName"`
	VersionID    string `json:"versionId"`
	Status       string `json:"status" enum:"CREATED,READY"`
	ContentSize  uint64 `json:"contentSize" doc:"Bytes in its files"`
	Workspace    string `json:"workspace"`
}

// VersionDeleted is the reply to the deletion of a version.
type VersionDeleted struct {
	Message  string   `json:"message"`
	Template Template `json:"template"`
}

// TemplateService serves /volume_templates. Safe for concurrent use.
type TemplateService struct {
	Templates volumes.Templates
	Builder   template.Builder
	Uploads   *upload.Server
}

// Routes implements api.Service.
func (s *TemplateService) Routes() []api.Route {
	const all, one = "/volume_templates", "/volume_templates/{volumeTemplateName}"
	query := []api.Param{upload.Param, {Name: "version", Doc: "Name of the uploaded version; the default is the next number"}}
	return []api.Route{
		{Method: http.MethodGet, Path: all, ID: "ListVolumeTemplates", Doc: "List volume templates.", Reply: Template{}, Paged: api.BareArray, Do: s.list},
		{
			Method: http.MethodPost, Path: all, ID: "CreateVolumeTemplate", Doc: "Create a volume template.",
			Query: query, Body: Template{}, Reply: Template{}, Do: s.write,
		},
		{Method: http.MethodGet, Path: one, ID: "GetVolumeTemplate", Doc: "Get a volume template.", Reply: Template{}, Do: s.read},
		{
			Method: http.MethodPut, Path: one, ID: "UpdateVolumeTemplate", Doc: "Create or update a volume template.",
			Query: query, Body: Template{}, Reply: Template{}, Do: s.write,
		},
		{Method: http.MethodDelete, Path: one, ID: "DeleteVolumeTemplate", Doc: "Delete a volume template and its versions.", Reply: Template{}, Do: s.delete},
		{
			Method: http.MethodDelete, Path: one + "/versions/{versionName}", ID: "DeleteVolumeTemplateVersion",
			Doc: "Delete one version.", Reply: VersionDeleted{}, Do: s.deleteVersion,
		},
	}
}

func renderTemplate(t *volumes.Template) Template {
	out := Template{
		Metadata: object.MetadataOf(t.Workspace, t.Name, kernel.Meta(t.Meta)),
		Spec:     TemplateSpec{Description: t.Description, DefaultSize: t.DefaultSize >> 20},
		State:    TemplateState{Status: "created", VersionCount: len(t.Versions)},
	}
	for _, v := range t.Versions {
		shown := TemplateVersion{Name: v.Name, TemplateName: t.Name, VersionID: v.ID, Status: "CREATED", ContentSize: v.ContentSize, Workspace: t.Workspace}
		if v.Ready {
			shown.Status = "READY"
			out.State.Status, out.State.LatestVersion, out.State.UploadedAt = "ready", v.Name, object.Time(v.Created)
		}
		out.Versions = append(out.Versions, shown)
	}
	return out
}

func templateRef(req *api.Request) volumes.Ref {
	return volumes.Ref{Workspace: req.Workspace, Name: req.Path["volumeTemplateName"]}
}

func (s *TemplateService) write(ctx context.Context, req *api.Request) (any, error) {
	in, version := req.Body.(*Template), req.Query.Get("version")
	if version != "" && !upload.Requested(req) {
		return nil, errs.Invalidf("query parameter version needs upload=true")
	}
	if err := errors.Join(in.Metadata.Check(), new(volumes.Template).CheckNewVersion(version)); err != nil {
		return nil, err
	}
	ref, store := templateRef(req), s.Templates.Apply
	if ref.Name == "" {
		ref.Name, store = in.Metadata.Name, s.Templates.Create
	}
	t, err := store(ctx, ref, func(t *volumes.Template) {
		in.Metadata.Apply((*kernel.Meta)(&t.Meta), req.Principal)
		t.Description, t.DefaultSize = cmp.Or(in.Spec.Description, t.Description), cmp.Or(in.Spec.DefaultSize<<20, t.DefaultSize)
	})
	if err != nil {
		return nil, err
	}
	if upload.Requested(req) {
		if err := t.CheckNewVersion(version); err != nil {
			return nil, err
		}
		s.Uploads.Issue(req, template.MaxBytes, func(ctx context.Context, body io.Reader) error {
			_, err := s.Builder.Upload(ctx, ref, version, body, nil)
			return err
		})
	}
	return renderTemplate(t), nil
}

func (s *TemplateService) list(ctx context.Context, req *api.Request) (any, error) {
	all, err := s.Templates.List(ctx, req.Workspace)
	out := make([]Template, len(all))
	for i, t := range all {
		out[i] = renderTemplate(t)
	}
	return out, err
}

func (s *TemplateService) read(ctx context.Context, req *api.Request) (any, error) {
	t, err := s.Templates.Get(ctx, templateRef(req))
	if err != nil {
		return nil, err
	}
	return renderTemplate(t), nil
}

func (s *TemplateService) delete(ctx context.Context, req *api.Request) (any, error) {
	last, err := s.read(ctx, req)
	if err != nil {
		return nil, err
	}
	return last, s.Templates.Delete(ctx, templateRef(req))
}

func (s *TemplateService) deleteVersion(ctx context.Context, req *api.Request) (any, error) {
	if err := s.Templates.DeleteVersion(ctx, templateRef(req), req.Path["versionName"]); err != nil {
		return nil, err
	}
	t, err := s.Templates.Get(ctx, templateRef(req))
	if err != nil {
		return nil, err
	}
	return VersionDeleted{Message: "Version deleted", Template: renderTemplate(t)}, nil
}
