package job

import (
	"time"

	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/manifest"
)

// Statuses of executions and tasks.
const (
	pending    = "pending"
	running    = "running"
	cancelling = "cancelling"
	cancelled  = "cancelled"
	failed     = "failed"
	succeeded  = "succeeded"
	// interrupted is the outcome of an attempt that does not count against maxRetries.
	interrupted = "interrupted"
)

func finished(phase string) bool { return phase == succeeded || phase == failed || phase == cancelled }

type (
	resource  = kernel.Resource[desired, observed]
	execution = kernel.Resource[batch, progress]
	task      = kernel.Resource[struct{}, taskState]
)

// template is one deployment of a job. Each execution has its own copy.
type template struct {
	Image       string              `json:"image"`
	Memory      int                 `json:"memory"`
	Timeout     int                 `json:"timeout"`
	MaxRetries  int                 `json:"maxRetries"`
	Concurrency int                 `json:"concurrency"`
	Envs        []manifest.Variable `json:"envs,omitempty"` // encrypted
	Volumes     []node.VolumeMount  `json:"volumes,omitempty"`
	Drives      []manifest.Drive    `json:"drives,omitempty"`
	Triggers    []JobTrigger        `json:"triggers,omitempty"`
}

type desired struct {
	Region   string   `json:"region"`
	Disabled bool     `json:"disabled,omitempty"`
	Policies []string `json:"policies,omitempty"`
	Template template `json:"template"`
	BuildID  string   `json:"buildId,omitempty"`
}

type observed struct {
	Active    template  `json:"active"`
	Applied   uint64    `json:"applied"`   // the last generation that deployed or failed
	Scheduled time.Time `json:"scheduled"` // triggers have fired up to here
	// Revisions are the IDs of those that are kept, in the order in which they were last deployed.
	Revisions []string `json:"revisions,omitempty"`
}

// active is the template of new executions. It has no image before the first build.
func active(r *resource) template {
	if r.Spec.BuildID == "" {
		return r.Spec.Template
	}
	return r.Status.Active
}

type batch struct {
	Job       workload.Identity   `json:"job"`
	Template  template            `json:"template"`
	Memory    int                 `json:"memory,omitempty"`
	Envs      []manifest.Variable `json:"envs,omitempty"` // encrypted
	Inputs    []any               `json:"inputs"`
	InputKey  string              `json:"inputKey"` // tasks fetch Inputs without a credential
	Cancelled bool                `json:"cancelled,omitempty"`
}

type progress struct {
	Stats     ExecutionStats `json:"stats"`
	Started   time.Time      `json:"started,omitzero"`
	Completed time.Time      `json:"completed,omitzero"`
}

type taskState struct {
	Phase     string    `json:"phase"`
	Retries   int       `json:"retries,omitempty"`
	Completed time.Time `json:"completed,omitzero"`

	// Of the latest attempt:
	Instance string    `json:"instance,omitempty"` // until it is removed
	Started  time.Time `json:"started,omitzero"`
	Launched time.Time `json:"launched,omitzero"` // when the command was first seen
	Fetched  bool      `json:"fetched,omitempty"` // it has read its input
	Outcome  string    `json:"outcome,omitempty"`
	Message  string    `json:"message,omitempty"`

	Forks []ownfork.ForkMount `json:"forks,omitempty"`
}
