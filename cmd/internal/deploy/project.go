// Package deploy turns a directory with a blaxel.toml into calls of the REST API.
package deploy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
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
	Warnings  []string      `json:"warnings,omitempty"` // about its manifest and its secrets

	source  string              // the directory to upload
	image   string              // "" builds source
	vars    []manifest.Variable // shared with the spec
	envFile string
	ignored []string // patterns of the secrets of other projects below source
	note    func(string)
}

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// Load reads the projects that a manifest lists, and then its own, without contacting the API.
func Load(o Options) (all []*Project, err error) {
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	if filepath.Base(dir) == manifest.FileName {
		dir = filepath.Dir(dir)
	}
	root, err := readSource(dir, o.EnvFile, o.Note)
	if err != nil {
		return nil, err
	}
	members, err := root.Members()
	if err != nil {
		return nil, err
	}
	root.warn()
	for _, member := range members {
		p, err := root.loadMember(member, o)
		if err != nil {
			return nil, root.Errorf(member.Key, "in %s: %v", member.Path, err)
		}
		all = append(all, p)
	}
	if !root.SkipRoot {
		p, err := root.load(o)
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	for i, p := range all {
		p.ignoreSecretsIn(dir)
		for _, member := range members {
			p.ignoreSecretsIn(filepath.Join(dir, member.Path))
		}
		for _, other := range all[:i] {
			if p.Type == other.Type && p.Name == other.Name && p.Workspace == other.Workspace {
				return nil, errs.E("", errs.Invalid, other.source+" and "+p.source+" are both "+p.Type+" "+p.Name+"; give one another name", nil)
			}
		}
	}
	return all, nil
}

// ignoreSecretsIn keeps the secrets of another project out of the upload, if it lies inside this one.
func (p *Project) ignoreSecretsIn(dir string) {
	if below, err := filepath.Rel(p.source, dir); err == nil && below != "." && filepath.IsLocal(below) {
		p.ignored = append(p.ignored, filepath.Join(below, ".env"), filepath.Join(below, ".env.*"))
	}
}

// source is the configuration in one directory.
type source struct {
	*manifest.Manifest
	dir, envFile string
	secrets      map[string]string
	note         func(string)
	warned       []string
}

// warn reports the warnings that have been added since the last call.
func (s *source) warn() {
	for _, w := range s.Warnings {
		s.note("warning: " + w)
	}
	s.warned, s.Warnings = append(s.warned, s.Warnings...), nil
}

func readSource(dir, envFile string, note func(string)) (*source, error) {
	text, err := readConfig(filepath.Join(dir, manifest.FileName))
	if err != nil {
		return nil, errs.E("", errs.Invalid, "", err).WithHint("name a directory that has a " + manifest.FileName)
	}
	s := &source{dir: dir, envFile: cmp.Or(envFile, filepath.Join(dir, ".env")), note: note}
	if s.Manifest, err = manifest.Parse(text); err != nil {
		return nil, err
	}
	s.warn()
	if text, err = readConfig(s.envFile); err != nil && (envFile != "" || !errors.Is(err, fs.ErrNotExist)) {
		return nil, errs.E("", errs.Invalid, "", err).WithHint("name the file of secrets with --env-file")
	}
	s.secrets, s.Warnings, err = manifest.ParseEnv(cmp.Or(envFile, ".env"), text)
	s.warn()
	return s, err
}

// loadMember passes on the secrets of s, as bl does.
func (s *source) loadMember(member manifest.Member, o Options) (*Project, error) {
	own, err := readSource(filepath.Join(s.dir, member.Path), "", func(line string) { o.Note(member.Path + ": " + line) })
	if err != nil {
		return nil, err
	}
	if own.Type = cmp.Or(own.Type, member.Type); own.Type != member.Type {
		return nil, own.Errorf("type", "must be %q, as in the table that lists this project", member.Type)
	}
	if nested, err := own.Members(); err != nil {
		return nil, err
	} else if len(nested) > 0 {
		o.Note(member.Path + ": warning: the projects that it lists are deployed only if the first " + manifest.FileName + " lists them too")
	}
	maps.Copy(own.secrets, s.secrets)
	own.warned = append(own.warned, s.warned...)
	own.Workspace, own.envFile = cmp.Or(own.Workspace, s.Workspace), s.envFile
	return own.load(o)
}

func (s *source) load(o Options) (*Project, error) {
	m := s.Manifest
	p := &Project{Type: m.Type, source: s.dir, envFile: s.envFile, note: o.Note}
	defer func() {
		s.warn()
		p.Warnings = s.warned
	}()
	vars, err := m.Resolve(s.secrets, o.Environ)
	if err != nil {
		return nil, err
	}
	if err := m.Check(); err != nil {
		return nil, err
	}
	p.Workspace = m.Workspace
	p.Name = cmp.Or(m.Name, strings.Trim(notInName.ReplaceAllString(strings.ToLower(filepath.Base(s.dir)), "-"), "-"))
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

	Warnings []string `json:"warnings,omitempty"`
}

// Deploy creates or updates the resource and waits until it is usable.
func (p *Project) Deploy(ctx context.Context, c *plane.Client) (r Result, err error) {
	c = c.InWorkspace(cmp.Or(p.Workspace, c.Workspace))
	r = Result{Type: p.Type, Name: p.Name, Warnings: p.Warnings}
	if p.Template != nil {
		r.Version, err = p.deployTemplate(ctx, c)
	} else {
		r.URL, err = p.deployWorkload(ctx, c)
	}
	return r, err
}

// request is the body that creates or updates a resource.
type request[S SandboxSpec | ServerSpec | JobSpec | TemplateSpec] struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     *S              `json:"spec"`
}
