// Package deploy is the interface between the build service and the services
// whose resources are deployed from source code.
package deploy

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/internal/manifest"
)

// Phases of a build. A resource shows all but Built as its own status.
const (
	Uploading = "UPLOADING"
	Building  = "BUILDING" // includes waiting for a free slot
	Built     = "BUILT"
	Failed    = "FAILED"
)

// Target identifies what is built. Its image is named KIND/NAME.
type Target struct {
	Workspace string
	Kind      string // sandbox, agent, function or job
	Name      string
}

// Status is the state of a target's latest build.
type Status struct {
	ID     string
	Phase  string
	Image  string           // for node.Spec, once Built
	Reason string           // why it Failed
	Drives []manifest.Drive // from the source's blaxel.toml, once Built

	MaxConcurrentTasks int                    // likewise
	StorageMiB         int                    // likewise
	WatchedPaths       []manifest.WatchedPath // likewise
	Timing             manifest.Timing        // likewise
}

// Builds is the build service. A target has one build at a time.
type Builds interface {
	// Begin replaces the target's build by a new one and adds its upload URL to
	// the response to req.
	Begin(ctx context.Context, req *api.Request, t Target) (id string, err error)
	// BeginWith is like Begin, for a zip archive that the control plane has made.
	BeginWith(ctx context.Context, t Target, source []byte) (id string, err error)
	// Status returns errs.NotExist if the target has no build.
	Status(ctx context.Context, t Target) (Status, error)
	// Forget cancels the target's build and removes its log. Images stay.
	Forget(ctx context.Context, t Target) error
}

// Attachment is what a resource takes from the workspace's policies and connections.
type Attachment struct {
	Target
	Region      string
	Policies    []string
	Connections []string
}

// Place is KIND/NAME as in gateway paths.
func (t Target) Place() string { return t.Kind + "s/" + t.Name }

// Placer applies location and flavor policies.
type Placer interface {
	// Place returns a.Region if a's policies allow it. For an empty region it returns
	// the first that they allow.
	Place(ctx context.Context, a Attachment) (region string, err error)
}
