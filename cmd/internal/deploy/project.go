// Package deploy turns a directory with a blaxel.toml into calls of the REST API.
package deploy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

// Options say what to load.
type Options struct {
	Dir     string
	EnvFile string            // default: .env in Dir, if it exists
	Environ map[string]string // for references in the manifest
	Note    func(line string) // receives warnings and progress
}

// Project is a validated deployment. Its JSON contains secrets.
type Project struct {
	Type      string        `json:"type"`
	Name      string        `json:"name"`
	Workspace string        `json:"workspace,omitempty"`
	Sandbox   *SandboxSpec  `json:"sandbox,omitempty"`
	Server    *ServerSpec   `json:"server,omitempty"`
	Job       *JobSpec      `json:"job,omitempty"`
	Template  *TemplateSpec `json:"template,omitempty"`

	source  string              // the directory to upload
	image   string              // "" builds source
	vars    []manifest.Variable // shared with the spec
	envFile string
	note    func(string)
}

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// Load reads a project without contacting the API.
func Load(o Options) (*Project, error) {
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	if filepath.Base(dir) == manifest.FileName {
		dir = filepath.Dir(dir)
	}
	text, err := readConfig(filepath.Join(dir, manifest.FileName))
	if err != nil {
		return nil, errs.E("", errs.Invalid, "", err).WithHint("name a directory that has a " + manifest.FileName)
	}
	m, err := manifest.Parse(text)
	if err != nil {
		return nil, err
	}
	for _, w := range m.Warnings {
		o.Note("warning: " + w)
	}
	p := &Project{Type: m.Type, source: dir, envFile: cmp.Or(o.EnvFile, filepath.Join(dir, ".env")), note: o.Note}
	if text, err = readConfig(p.envFile); err != nil && (o.EnvFile != "" || !errors.Is(err, fs.ErrNotExist)) {
		return nil, errs.E("", errs.Invalid, "", err).WithHint("name the file of secrets with --env-file")
	}
	secrets, err := manifest.ParseEnv(cmp.Or(o.EnvFile, ".env"), text)
	if err != nil {
		return nil, err
	}
	vars, err := m.Resolve(secrets, o.Environ)
	if err := cmp.Or(err, m.Check()); err != nil {
		return nil, err
	}
	p.Workspace = m.Workspace
	p.Name = cmp.Or(m.Name, strings.Trim(notInName.ReplaceAllString(strings.ToLower(filepath.Base(dir)), "-"), "-"))
	if err := object.CheckName(m.Type, p.Name); err != nil {
		return nil, m.Errorf("name", "%v", err)
	}
	if m.Type == manifest.VolumeTemplate {
		return p, p.loadTemplate(m)
	}
	return p, p.loadWorkload(m, vars)
}

// readConfig reads enough of a file to tell that it is too large.
func readConfig(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, manifest.MaxBytes+1))
}

// MaskSecrets makes p fit for printing, and unfit for deploying.
func (p *Project) MaskSecrets() {
	for i, v := range p.vars {
		if v.Secret {
			p.vars[i].Value = "********"
		}
	}
}

// Result describes a finished deployment.
type Result struct {
	Type    string `json:"type"`
	Name    string `json:"name"`
	URL     string `json:"url,omitempty"`     // of a workload
	Version string `json:"version,omitempty"` // of a template
}

// Deploy creates or updates the resource and waits until it is usable.
func (p *Project) Deploy(ctx context.Context, c plane.Client) (r Result, err error) {
	c.Workspace = cmp.Or(p.Workspace, c.Workspace)
	r = Result{Type: p.Type, Name: p.Name}
	if p.Template != nil {
		r.Version, err = p.deployTemplate(ctx, &c)
	} else {
		r.URL, err = p.deployWorkload(ctx, &c)
	}
	return r, err
}

// request is the body that creates or updates a resource.
type request[S SandboxSpec | ServerSpec | JobSpec | TemplateSpec] struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     *S              `json:"spec"`
}
