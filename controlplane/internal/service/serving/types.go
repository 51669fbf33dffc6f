package serving

import (
	"slices"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/manifest"
)

// Statuses, in addition to those of a build.
const (
	deploying   = "DEPLOYING"
	deployed    = "DEPLOYED"
	failed      = "FAILED"
	deactivated = "DEACTIVATED"
	deleting    = "DELETING"
)

// Deployment is the public form of an agent or function.
type Deployment struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     DeploymentSpec  `json:"spec"`
	Status   string          `json:"status,omitempty" readOnly:"true" doc:"Outcome of the latest change; after FAILED the previous revision still serves"`
	Events   []object.Event  `json:"events,omitempty" readOnly:"true"`
}

// DeploymentSpec is the desired state. An update keeps the fields that it omits.
type DeploymentSpec struct {
	Enabled  *bool             `json:"enabled,omitempty"`
	Public   *bool             `json:"public,omitempty" doc:"Accept requests without a credential"`
	Region   string            `json:"region,omitempty"`
	Runtime  DeploymentRuntime `json:"runtime,omitempty"`
	Revision RevisionConfig    `json:"revision,omitempty"`
	Triggers []Trigger         `json:"triggers,omitempty"`
	Volumes  []any             `json:"volumes,omitempty" doc:"As for sandboxes"`
	Drives   []manifest.Drive  `json:"drives,omitempty"`
	Policies []string          `json:"policies,omitempty" maxItems:"16"`

	Connections []string `json:"integrationConnections,omitempty" maxItems:"8" doc:"Functions only; their settings and secrets become variables"`
	Type        string   `json:"type,omitempty" enum:"mcp" doc:"Sent by clients; there is only one"`
}

// DeploymentRuntime describes the instances.
type DeploymentRuntime struct {
	Image      string              `json:"image,omitempty"`
	Memory     int                 `json:"memory,omitempty" minimum:"128" maximum:"1048576" doc:"MiB; the default is 2048"`
	Envs       []manifest.Variable `json:"envs,omitempty"`
	MinScale   *int                `json:"minScale,omitempty" minimum:"0" maximum:"100"`
	MaxScale   *int                `json:"maxScale,omitempty" minimum:"0" maximum:"100" doc:"0 means 10, or 1 with a persistent volume"`
	Timeout    *int                `json:"timeout,omitempty" minimum:"0" maximum:"31536000" doc:"Seconds that a request may take; 0 means no limit"`
	Transport  string              `json:"transport,omitempty" enum:"http-stream,websocket,stdio" doc:"A function with stdio is served as http-stream, and reported so"`
	Generation string              `json:"generation,omitempty" doc:"Sent by clients; there is only one"`
	Type       string              `json:"type,omitempty" enum:"mcp" doc:"Likewise"`
}

// RevisionConfig divides the traffic.
type RevisionConfig struct {
	Active        string `json:"active,omitempty"`
	Canary        string `json:"canary,omitempty"`
	CanaryPercent int    `json:"canaryPercent,omitempty" minimum:"0" maximum:"100"`
	Traffic       *int   `json:"traffic,omitempty" minimum:"0" maximum:"100" doc:"Below 100, the revision that this request creates becomes the canary with this percentage"`
}

// RevisionMetadata is the public form of a revision.
type RevisionMetadata struct {
	ID             string `json:"id"`
	Active         bool   `json:"active"`
	Canary         bool   `json:"canary"`
	PreviousActive bool   `json:"previousActive"`
	TrafficPercent int    `json:"trafficPercent"`
	CreatedAt      string `json:"createdAt"`
	CreatedBy      string `json:"createdBy"`
}

// revision is immutable once its image is built.
type revision struct {
	ID        string              `json:"id"`
	CreatedAt time.Time           `json:"createdAt"`
	CreatedBy string              `json:"createdBy"`
	Image     string              `json:"image"`
	Memory    int                 `json:"memory"`
	Port      int                 `json:"port"`
	MinScale  int                 `json:"minScale"`
	MaxScale  int                 `json:"maxScale"`
	Timeout   int                 `json:"timeout,omitempty"` // seconds
	Envs      []manifest.Variable `json:"envs,omitempty"`    // every value is encrypted
	Labels    map[string]string   `json:"labels,omitempty"`
	Volumes   []node.VolumeMount  `json:"volumes,omitempty"`
	Drives    []manifest.Drive    `json:"drives,omitempty"`
	Stdio     bool                `json:"stdio,omitempty"`
	binding
}

func (r revision) usesVolume(name string) bool {
	return slices.ContainsFunc(r.Volumes, func(m node.VolumeMount) bool { return m.Name == name && m.EphemeralMiB == 0 })
}

// excludes reports whether instances of the two revisions need the same volume.
func (r revision) excludes(other revision) bool {
	return slices.ContainsFunc(r.Volumes, func(m node.VolumeMount) bool { return m.EphemeralMiB == 0 && other.usesVolume(m.Name) })
}

func (r revision) maxInstances() int {
	switch {
	case r.excludes(r):
		return 1
	case r.MaxScale == 0:
		return defaultMaxScale
	}
	return r.MaxScale
}

type routing struct {
	Active  string `json:"active,omitempty"`
	Canary  string `json:"canary,omitempty"`
	Percent int    `json:"percent,omitempty"`
	Public  bool   `json:"public,omitempty"`
	// PublicPaths are those of the public triggers, one per line.
	PublicPaths string `json:"publicPaths,omitempty"`
}

func (r routing) has(id string) bool { return id != "" && (id == r.Active || id == r.Canary) }

type desired struct {
	Region    string     `json:"region"`
	Disabled  bool       `json:"disabled,omitempty"`
	Policies  []string   `json:"policies,omitempty"`
	Trigger   Trigger    `json:"trigger,omitzero"`    // of type http-async
	Endpoints []Trigger  `json:"endpoints,omitempty"` // of types http and cron
	Aliases   []string   `json:"aliases,omitempty"`   // trigger paths outside the resource's own
	Revisions []revision `json:"revisions"`           // oldest first
	Routing   routing    `json:"routing"`
	Rollout   int        `json:"rollout"`           // counts updates
	BuildID   string     `json:"buildId,omitempty"` // of the last revision, until it has an image
}

// revision returns the zero value for an unknown ID.
func (d desired) revision(id string) revision {
	for _, r := range d.Revisions {
		if r.ID == id {
			return r
		}
	}
	return revision{}
}

type observed struct {
	Routing  routing `json:"routing"` // in effect
	Previous string  `json:"previous,omitempty"`
	Rollout  int     `json:"rollout"` // the last one that succeeded or failed
	// Scheduled is the time up to which cron triggers have fired; zero while none is active.
	Scheduled time.Time `json:"scheduled,omitzero"`
}

type resource = kernel.Resource[desired, observed]

func rollingOut(r *resource) bool { return r.Spec.Rollout != r.Status.Rollout }

// isPublic takes effect at once when turned off, but only with its revision when turned on.
func isPublic(r *resource) bool { return r.Spec.Routing.Public && r.Status.Routing.Public }

// current is the routing that clients see and that an update starts from.
func current(r *resource) routing {
	if r.Status.Routing.Active == "" || rollingOut(r) && r.Spec.BuildID == "" {
		return r.Spec.Routing
	}
	now := r.Status.Routing
	now.Public = isPublic(r)
	return now
}
