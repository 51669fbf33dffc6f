package deploy

import (
	"cmp"
	"strings"

	"agentdrive/internal/manifest"
)

const defaultServerMemoryMiB = 2048

// ServerSpec is the API's spec of an agent or function. Like SandboxSpec, it
// includes empty lists and defaults.
type ServerSpec struct {
	Region  string `json:"region,omitempty"`
	Public  bool   `json:"public"`
	Runtime struct {
		Image     string              `json:"image,omitempty"`
		Memory    uint64              `json:"memory"`
		MinScale  int                 `json:"minScale"`
		MaxScale  int                 `json:"maxScale"`
		Timeout   int                 `json:"timeout"` // seconds
		Transport string              `json:"transport,omitempty"`
		Envs      []manifest.Variable `json:"envs"`
	} `json:"runtime"`
	Volumes  []manifest.Volume `json:"volumes"`
	Drives   []manifest.Drive  `json:"drives"`
	Triggers []trigger         `json:"triggers"`
	// These are kept unless the manifest has the key: an administrator may have attached them.
	Policies    []string `json:"policies,omitzero"`
	Connections []string `json:"integrationConnections,omitzero"`
}

type trigger struct {
	ID            string `json:"id,omitempty"`
	Type          string `json:"type"`
	Enabled       *bool  `json:"enabled,omitempty"`
	Configuration struct {
		Path               string `json:"path,omitempty"`
		AuthenticationType string `json:"authenticationType,omitempty"`
		Retry              int    `json:"retry"`
		Timeout            int    `json:"timeout"` // seconds
		CallbackURL        string `json:"callbackUrl,omitempty"`
		CallbackSecret     string `json:"callbackSecret,omitempty"`

		Schedule string           `json:"schedule,omitempty"`
		Tasks    []map[string]any `json:"tasks,omitempty"`
	} `json:"configuration"`
}

func (p *Project) loadServer(m *manifest.Manifest) error {
	memory, err := m.MiB("runtime.memory", m.Runtime.Memory)
	if err != nil {
		return err
	}
	p.Server = &ServerSpec{
		Region: m.Region, Public: m.Public, Triggers: []trigger{}, Policies: m.Policies,
		Volumes: append([]manifest.Volume{}, m.Volumes...), Drives: append([]manifest.Drive{}, m.Drives...),
	}
	r := &p.Server.Runtime
	r.Image, r.Memory, r.Envs = p.image, cmp.Or(memory, defaultServerMemoryMiB), p.vars
	r.MinScale, r.MaxScale = m.Runtime.MinScale, m.Runtime.MaxScale
	if r.Timeout, err = m.Seconds("runtime.timeout", m.Runtime.Timeout); err != nil {
		return err
	}
	if m.Type == manifest.Function {
		p.Server.Connections, r.Transport = m.IntegrationConnections, strings.ToLower(m.Runtime.Transport)
	}
	for _, in := range m.Triggers {
		t := trigger{ID: in.ID, Type: in.Type, Enabled: in.Enabled}
		timeout, err := m.TimeoutSeconds(in)
		if err != nil {
			return err
		}
		c := &t.Configuration
		c.Retry, c.Timeout, c.CallbackURL = in.Configuration.Retry, timeout, in.Configuration.CallbackURL
		c.Path, c.AuthenticationType = in.Configuration.Path, in.Configuration.AuthenticationType
		if m.Type == manifest.Agent {
			c.Schedule, c.Tasks = in.Configuration.Schedule, in.Configuration.Tasks
		}
		p.Server.Triggers = append(p.Server.Triggers, t)
	}
	return nil
}
