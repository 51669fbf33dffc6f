// Package sandbox exports the sandbox service, which is implemented and documented in
// controlplane/internal/service/sandbox.
//
// This package is not a supported API.
package sandbox

import (
	"time"

	service "agentdrive/controlplane/internal/service/sandbox"
)

// Types of the service.
type (
	Config    = service.Config
	Env       = service.Env
	ExtraArgs = service.ExtraArgs
	Gateways  = service.Gateways
	Lifecycle = service.Lifecycle
	Policy    = service.Policy
	Port      = service.Port
	Running   = service.Running
	Runtime   = service.Runtime
	Sandbox   = service.Sandbox
	Secrets   = service.Secrets
	Service   = service.Service
	Spec      = service.Spec
	State     = service.State
	Stored    = service.Stored
)

// Constants of the service.
const (
	Deleting   = service.Deleting
	Deployed   = service.Deployed
	Deploying  = service.Deploying
	Failed     = service.Failed
	Terminated = service.Terminated
)

// Lifetime reads how long sandboxes may live, such as 7d; "" is 0, for ever.
func Lifetime(text string) (time.Duration, error) {
	return service.Lifetime(text)
}

// New returns the service; a kernel.Loop must run for its resources.
func New(c Config) *Service {
	return service.New(c)
}

// Place is where the run plane has a sandbox below its workspace.
func Place(name string) string {
	return service.Place(name)
}
