package deploy

import (
	"cmp"
	"strings"

	"agentdrive/internal/manifest"
)

const defaultMemoryMiB = 4096

// SandboxSpec is the API's spec of a sandbox. An update keeps what it omits, so
// empty lists and defaults are sent: removing a key must take effect.
type SandboxSpec struct {
	Region  string `json:"region,omitempty"`
	Runtime struct {
		Image        string              `json:"image,omitempty"` // "" builds the directory
		Memory       uint64              `json:"memory"`
		StorageMB    uint64              `json:"storageMb"`
		TTL          string              `json:"ttl,omitempty"`
		Expires      string              `json:"expires,omitempty"`
		Envs         []manifest.Variable `json:"envs"`
		Ports        []manifest.Port     `json:"ports"`
		GraceSeconds int                 `json:"terminationGracePeriodSeconds"`
	} `json:"runtime"`
	Volumes []manifest.Volume `json:"volumes"`
}

func (p *Project) loadSandbox(m *manifest.Manifest) error {
	memory, err := m.MiB("runtime.memory", m.Runtime.Memory)
	if err != nil {
		return err
	}
	p.Sandbox = &SandboxSpec{Region: m.Region, Volumes: append([]manifest.Volume{}, m.Volumes...)}
	r := &p.Sandbox.Runtime
	r.Image, r.Memory, r.Envs = p.image, cmp.Or(memory, defaultMemoryMiB), p.vars
	r.TTL, r.Expires, r.GraceSeconds = m.Runtime.TTL.String(), m.Runtime.Expires.String(), m.Runtime.TerminationGracePeriodSeconds
	r.Ports = append([]manifest.Port{}, m.Runtime.Ports...)
	for i, port := range r.Ports {
		r.Ports[i].Protocol = strings.ToUpper(port.Protocol)
	}
	r.StorageMB, err = m.MiB("runtime.storageMb", m.Runtime.StorageMB)
	return err
}
