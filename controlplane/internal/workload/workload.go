// Package workload runs instances of images for the services of the control
// plane. A Runner records instances and gives them an identity; a Backend runs them.
package workload

import (
	"context"
	"net/http"
	"time"

	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/node"
	"agentdrive/internal/manifest"
)

// Identity is how the API, drives and volumes know an instance.
type Identity struct {
	ID        string            `json:"id"` // as node.Spec.ID; never reused
	Workspace string            `json:"workspace"`
	Kind      string            `json:"kind"` // sandbox, agent or function
	Name      string            `json:"name"`
	Region    string            `json:"region"`
	Labels    map[string]string `json:"labels,omitempty"`
}

// Place is the workload's gateway path below its workspace.
func (i Identity) Place() string {
	if i.Kind == "sandbox" {
		return "sandboxes/" + i.Name
	}
	return i.Kind + "s/" + i.Name
}

// Holder names the workload to its volumes.
func (i Identity) Holder() string { return i.Kind + ":" + i.Name }

// Spec describes an instance, which runs the command of its image once.
type Spec struct {
	Identity
	Image     string             `json:"image"`
	MemoryMiB int                `json:"memoryMiB"`
	Env       []node.Env         `json:"-"` // has secrets; later entries win
	Volumes   []node.VolumeMount `json:"volumes,omitempty"`
	Drives    []manifest.Drive   `json:"drives,omitempty"`
	StdioMCP  bool               `json:"stdioMcp,omitempty"` // as in node.Spec
	// Forks are created, mounted and ended by a Runner. They get ForkLabels besides those of the instance.
	Forks      ownfork.Set       `json:"forks,omitzero"`
	ForkLabels map[string]string `json:"forkLabels,omitempty"`
	Overlay    *node.Overlay     `json:"-"` // that of Forks, filled in by a Runner
}

// Forks manages the forks that belong to workloads. Each method can be repeated.
type Forks interface {
	// Check refuses sources that are missing, or that the owner may not change.
	Check(ctx context.Context, owner Identity, set ownfork.Set) error
	Create(ctx context.Context, owner Identity, set ownfork.Set, labels map[string]string) error
	// End deletes the forks, or starts the time for which they are kept.
	End(ctx context.Context, owner Identity, set ownfork.Set) error
}

// StopGrace is the time between SIGTERM and SIGKILL for agents, functions and job tasks.
const StopGrace = 10 * time.Second

// NodeSpec translates s for the agent of a host.
func (s Spec) NodeSpec() node.Spec {
	spec := node.Spec{
		ID: s.ID, Workspace: s.Workspace, Name: s.Name, Region: s.Region, Labels: s.Labels, Holder: s.Holder(),
		Image: s.Image, MemoryMiB: s.MemoryMiB, Env: s.Env, Volumes: s.Volumes, StdioMCP: s.StdioMCP, Grace: StopGrace, Overlay: s.Overlay,
	}
	for _, d := range s.Drives {
		spec.Mounts = append(spec.Mounts, d.MountPath)
	}
	return spec
}

// Backend runs instances. They outlive the control plane's process.
type Backend interface {
	// Start mounts the storage and starts the command. Call Stop even if it fails.
	Start(ctx context.Context, s Spec) error
	// Status returns errs.NotExist if the instance is lost. Other errors may pass.
	Status(ctx context.Context, id string) (node.CommandStatus, error)
	// Logs delivers lines of output that no earlier call has, until the command exits.
	Logs(ctx context.Context, id string, line func(text string)) error
	// Proxy passes a request to a port of the instance.
	Proxy(id string, port int, w http.ResponseWriter, r *http.Request)
	// Stop sends SIGTERM, waits at most for grace, flushes the storage and removes
	// the instance. An unknown instance is no error.
	Stop(ctx context.Context, id string, grace time.Duration) error
}
