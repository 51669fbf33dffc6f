// Package schedule starts commands in sandboxes at given times. Its records are
// keyed by the UID of their sandbox instead of a workspace.
package schedule

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/manifest"
)

// Sandboxes finds and reaches sandboxes.
type Sandboxes interface {
	// UID returns errs.NotExist for a sandbox that is unknown or has ended.
	UID(ctx context.Context, workspace, name string) (string, error)
	// ServeUID passes a request to the API of that sandbox.
	ServeUID(workspace, name, uid string, w http.ResponseWriter, r *http.Request) error
}

// Secrets encrypts variables.
type Secrets interface {
	// Seal keeps the stored form of a masked value.
	Seal(workspace string, v manifest.Variable, stored []manifest.Variable) (manifest.Variable, error)
	Open(workspace string, v manifest.Variable) (string, error)
}

// Config configures a Service.
type Config struct {
	Records   kernel.Records
	Sandboxes Sandboxes
	Secrets   Secrets
	Log       *slog.Logger
}

// Service is the API and the timer of schedules.
type Service struct {
	Config
	schedules  *kernel.Collection[desired, observed]
	executions *kernel.Collection[SandboxScheduleExecution, struct{}]
}

type desired struct {
	Workspace string               `json:"workspace"`
	Entry     SandboxScheduleEntry `json:"entry"`          // without Input.Env
	Envs      []manifest.Variable  `json:"envs,omitempty"` // encrypted
}

type observed struct {
	Fired time.Time `json:"fired,omitzero"`
}

type (
	resource  = kernel.Resource[desired, observed]
	execution = kernel.Resource[SandboxScheduleExecution, struct{}]
)

// New returns the service. Schedules fire while Run runs.
func New(c Config) *Service {
	return &Service{
		Config:     c,
		schedules:  kernel.NewCollection[desired, observed](c.Records, "schedule"),
		executions: kernel.NewCollection[SandboxScheduleExecution, struct{}](c.Records, "schedule-execution"),
	}
}

// Run fires schedules until ctx ends.
func (s *Service) Run(ctx context.Context) {
	loop := kernel.Loop[desired, observed]{Resources: s.schedules, Reconciler: timer{s}, Workers: 32, Log: s.Log}
	loop.Run(ctx)
}

// RemoveAll removes the schedules of a sandbox and the records of their executions.
func (s *Service) RemoveAll(ctx context.Context, sandboxUID string) error {
	return errors.Join(
		s.schedules.Each(ctx, sandboxUID, func(r *resource) error { return s.schedules.Remove(ctx, r) }),
		s.executions.Each(ctx, sandboxUID, func(e *execution) error { return s.executions.Remove(ctx, e) }),
	)
}
