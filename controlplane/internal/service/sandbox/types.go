package sandbox

import (
	"time"

	"agentdrive/controlplane/internal/ownfork"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// Statuses of a sandbox.
const (
	Deploying  = "DEPLOYING"
	Deployed   = "DEPLOYED"
	Failed     = "FAILED"
	Terminated = "TERMINATED" // a policy ended it
	Deleting   = "DELETING"

	Archiving   = "ARCHIVING"
	Archived    = "ARCHIVED"
	Unarchiving = "UNARCHIVING"
)

// Stored is what users want of a sandbox. Everything in it was checked.
type Stored struct {
	Region    string             `json:"region"`
	Image     string             `json:"image"`
	Memory    int                `json:"memory"` // MiB
	Envs      []Env              `json:"envs,omitempty"`
	Ports     []Port             `json:"ports,omitempty"`
	TTL       string             `json:"ttl,omitempty"`
	Expires   string             `json:"expires,omitempty"`
	Policies  []Policy           `json:"policies,omitempty"`
	Retention string             `json:"retention,omitempty"`
	Extra     ExtraArgs          `json:"extra,omitempty"`
	Volumes   []node.VolumeMount `json:"volumes,omitempty"`
	// StorageMiB is the size of the volume for its own files; 0 keeps them in memory.
	StorageMiB int `json:"storageMiB,omitempty"`
	// GraceSeconds is the time between SIGTERM and SIGKILL.
	GraceSeconds int `json:"graceSeconds,omitempty"`
	// Deployment is zero unless the sandbox was deployed from source code.
	Deployment deployment   `json:"deployment,omitzero"`
	Network    networkState `json:"network,omitzero"`
	// From is the snapshot of the last fork, restore or archive.
	From    origin       `json:"from,omitzero"`
	Archive archiveState `json:"archive,omitzero"`
	IsFork  bool         `json:"isFork,omitempty"`
	Forks   ownfork.Set  `json:"forks,omitzero"` // of drives
	// Build counts the changes that need the sandbox to be made anew.
	Build int `json:"build"`
}

// State is what a sandbox is.
type State struct {
	// Instance numbers what runs, or ran last, on the node: a sandbox that is
	// made anew gets the next. 0: none yet.
	Instance int `json:"instance"`
	Build    int `json:"build"` // Stored.Build of that instance
	// Restored is the last origin.Build whose instance has started.
	Restored int `json:"restored,omitempty"`
	// Undo is the result of undoOf for that start.
	Undo string `json:"undo,omitempty"`
	// Started is when that instance answered.
	Started   time.Time      `json:"started,omitzero"`
	Isolation node.Isolation `json:"isolation,omitempty"`
	LastUsed  time.Time      `json:"lastUsed,omitzero"`  // some seconds old
	Signaled  time.Time      `json:"signaled,omitzero"`  // when its grace period began
	OOMKills  int            `json:"oomKills,omitempty"` // of that instance, as far as events have told
	// Network is the last version of the rules that was applied, or failed with NetworkError.
	Network      int    `json:"network,omitempty"`
	NetworkError string `json:"networkError,omitempty"`
	// Labels are those in force: what the sandbox had by others is taken back
	// before they get here.
	Labels map[string]string `json:"labels,omitempty"`
	Ended  time.Time         `json:"ended,omitzero"`   // when a policy ended it
	Reason string            `json:"reason,omitempty"` // why it failed
	Cause  errs.Kind         `json:"cause,omitempty"`  // the same, for programs
	// FailedRestart is when that instance could not be started again. Its files are still there.
	FailedRestart time.Time `json:"failedRestart,omitzero"`
	Committed     bool      `json:"committed,omitempty"` // the commit at its end is done
	// CommitRefused says why that commit cannot succeed until somebody acts.
	CommitRefused string `json:"commitRefused,omitempty"`
}

type resource = kernel.Resource[Stored, State]

// Sandbox is the public form of a sandbox.
type Sandbox struct {
	Metadata   object.Metadata     `json:"metadata"`
	Spec       Spec                `json:"spec"`
	Status     string              `json:"status,omitempty" readOnly:"true"`
	State      string              `json:"state,omitempty" readOnly:"true" doc:"RUNNING or STANDBY while it is deployed"`
	LastUsedAt string              `json:"lastUsedAt,omitempty" readOnly:"true"`
	ExpiresIn  *int                `json:"expiresIn,omitempty" readOnly:"true" doc:"Seconds until a policy ends it"`
	Archive    *SandboxArchive     `json:"archive,omitempty" readOnly:"true"`
	Forks      []ownfork.ForkMount `json:"forks,omitempty" readOnly:"true" doc:"The forks of drives that the label agentdrive-fork has asked for"`
	Overlay    *SandboxOverlay     `json:"overlay,omitempty" readOnly:"true" doc:"The overlay that the label agentdrive-overlay has asked for"`
	Events     []object.Event      `json:"events,omitempty" readOnly:"true"`
}

// Spec is what a user wants of a sandbox.
type Spec struct {
	Enabled   *bool      `json:"enabled,omitempty"`
	Region    string     `json:"region,omitempty" doc:"Where it runs"`
	Runtime   *Runtime   `json:"runtime,omitempty"`
	Lifecycle *Lifecycle `json:"lifecycle,omitempty"`
	Volumes   []any      `json:"volumes,omitempty" doc:"Up to 16 of {name, mountPath, readOnly}; add type: ephemeral and sizeMb for a scratch volume"`
	Network   any        `json:"network,omitempty" doc:"allowedDomains, forbiddenDomains, proxy {routing, bypass} and egress {gateway}; {} clears the rules; an update that omits it keeps them, unless it sends back the whole sandbox"`
	VPC       string     `json:"vpc,omitempty"`
}

// Runtime is what runs.
type Runtime struct {
	Image     string    `json:"image,omitempty" doc:"The default is blaxel/base-image:latest"`
	Memory    int       `json:"memory,omitempty" doc:"MiB, the default is 4096; half of it may be files, and processors follow from it"`
	Envs      []Env     `json:"envs,omitempty" doc:"Environment of every process"`
	Ports     []Port    `json:"ports,omitempty" doc:"Ports on which something will listen; 80, 443 and 8080 stay the platform's"`
	TTL       string    `json:"ttl,omitempty" doc:"The sandbox ends so long after its creation, such as 30m, 24h, 2w"`
	Expires   string    `json:"expires,omitempty" doc:"The sandbox ends then, ISO 8601"`
	ExtraArgs ExtraArgs `json:"extraArgs,omitempty" doc:"iptables, tun: enabled lets the sandbox administer its own network; fixed at creation"`

	StorageMB    *int `json:"storageMb,omitempty" minimum:"0" doc:"Keep the sandbox's own files on a volume of this many MiB, so that they survive a restart of the host; 0 keeps them in memory"`
	GraceSeconds *int `json:"terminationGracePeriodSeconds,omitempty" minimum:"0" doc:"Time between SIGTERM and SIGKILL at deletion, expiry and recreation; capped at 3600"`
	// Generation is echoed by clients and means nothing here.
	Generation string `json:"generation,omitempty"`
}

// Env is an environment variable.
type Env struct {
	Name   string `json:"name,omitempty"`
	Value  string `json:"value,omitempty"`
	Secret bool   `json:"secret,omitempty" doc:"Do not show the value again"`
}

// Port is a port on which something in the sandbox listens.
type Port struct {
	Name     string `json:"name,omitempty"`
	Target   int    `json:"target" required:"true"`
	Protocol string `json:"protocol,omitempty" enum:"HTTP,TCP,UDP,TLS"`
}

// Lifecycle says when a sandbox ends by itself.
type Lifecycle struct {
	ExpirationPolicies  []Policy `json:"expirationPolicies,omitempty" doc:"The first that is met ends the sandbox"`
	TerminatedRetention string   `json:"terminatedRetention,omitempty" doc:"How long it can be seen after that; the default is 5m"`
}

// Policy is a condition under which a sandbox ends.
type Policy struct {
	Type   string `json:"type,omitempty" enum:"ttl-idle,ttl-max-age,date"`
	Value  string `json:"value,omitempty" doc:"A duration such as 30m, or a date"`
	Action string `json:"action,omitempty" enum:"delete"`
}
