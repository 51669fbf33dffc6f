package deploy

import (
	"context"
	"net/http"
	"os"
	"path/filepath"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/manifest"
)

// TemplateSpec is the API's spec of a volume template.
type TemplateSpec struct {
	Description string `json:"description,omitempty"`
	DefaultSize uint64 `json:"defaultSize,omitempty"`
}

func (p *Project) loadTemplate(m *manifest.Manifest) (err error) {
	if filepath.IsAbs(m.Directory) {
		return m.Errorf("directory", "must be relative to the project")
	}
	p.source = filepath.Join(p.source, m.Directory)
	if info, err := os.Stat(p.source); err != nil || !info.IsDir() {
		return m.Errorf("directory", "%s is not a directory", p.source)
	}
	p.Template = &TemplateSpec{Description: m.Description}
	p.Template.DefaultSize, err = m.MiB("defaultSize", m.DefaultSize)
	return err
}

func (p *Project) deployTemplate(ctx context.Context, c *plane.Client) (version string, err error) {
	path := "/volume_templates/" + p.Name
	to, err := c.UploadURL(ctx, http.MethodPut, path, request[TemplateSpec]{object.Metadata{Name: p.Name}, p.Template}, nil)
	if err != nil {
		return "", err
	}
	p.note("uploading " + p.source)
	archive := Tar(p.source, p.envFile, p.note)
	defer archive.Close()
	if err := c.Upload(ctx, to, "application/x-tar", archive); err != nil {
		return "", err
	}
	var t struct {
		State struct{ LatestVersion string }
	}
	err = c.Call(ctx, http.MethodGet, path, nil, &t)
	return t.State.LatestVersion, err
}
