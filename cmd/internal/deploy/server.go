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
		Transport string              `json:"transport,omitempty"`
		Envs      []manifest.Variable `json:"envs"`
	} `json:"runtime"`
	Volumes []manifest.Volume `json:"volumes"`
	Drives  []manifest.Drive  `json:"drives"`
}

func (p *Project) loadServer(m *manifest.Manifest) error {
	memory, err := m.MiB("runtime.memory", m.Runtime.Memory)
	p.Server = &ServerSpec{
		Region: m.Region, Public: m.Public,
		Volumes: append([]manifest.Volume{}, m.Volumes...), Drives: append([]manifest.Drive{}, m.Drives...),
	}
	r := &p.Server.Runtime
	r.Image, r.Memory, r.Envs = p.image, cmp.Or(memory, defaultServerMemoryMiB), p.vars
	r.MinScale, r.MaxScale, r.Transport = m.Runtime.MinScale, m.Runtime.MaxScale, strings.ToLower(m.Runtime.Transport)
	return err
}
