// Package job runs executions of parallel tasks. Each attempt of a task is one
// workload instance. Its ID is stored before it starts and its outcome before it
// is removed, so a restarted control plane neither loses nor repeats it.
package job

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"

	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
	"agentdrive/internal/keylock"
	"agentdrive/internal/manifest"
	"agentdrive/metaserver/meta"
)

const (
	kind = "job"
	// Of all jobs together, one task runs for each hostMiBPerTask, but at least defaultSlots.
	hostMiBPerTask = 256
	defaultSlots   = 64
)

// Secrets encrypts variables.
type Secrets interface {
	// Seal keeps the stored form of a masked value.
	Seal(workspace string, v manifest.Variable, stored []manifest.Variable) (manifest.Variable, error)
	Open(workspace string, v manifest.Variable) (string, error)
}

// Config configures a Service.
type Config struct {
	Records kernel.Records
	Runner  workload.Backend
	Builds  deploy.Builds
	Regions region.Regions
	Secrets Secrets
	Drives  Drives
	Memory  capacity.Gauge // of the host
	LogDir  string
	Log     *slog.Logger
	// Gateway returns the gateway's URL for a client that reached the API at base.
	Gateway func(base string) string
	// PinImage checks that an image exists, and returns a stable reference to it.
	PinImage func(ctx context.Context, workspace, ref string) (string, error)
	// Policies may be set after New, before the first request.
	Policies deploy.Placer
}

// Service is the API and the reconcilers of jobs.
type Service struct {
	Config
	jobs       *kernel.Collection[desired, observed]
	executions *kernel.Collection[batch, progress]         // keyed by job UID, not workspace
	tasks      *kernel.Collection[struct{}, taskState]     // keyed by execution UID; absent until started
	positions  *kernel.Collection[meta.FeedCall, struct{}] // keyed by job UID
	revisions  *kernel.Collection[template, struct{}]      // keyed by job UID
	slots      chan struct{}
	workers    sync.WaitGroup
	admission  sync.Mutex // orders new executions and the deletion of their job
	// creating orders the creations of jobs by workspace and name. The build of a second would cancel that of the first.
	creating keylock.Locks[[2]string]

	mu   sync.Mutex
	runs map[string]*run          // by execution UID
	logs map[string]*workload.Log // by job UID
	// watches stop the drive triggers, by job UID and driveWatch.key.
	watches map[string]map[string]func()
}

// New returns the service. Tasks start while Run runs.
func New(c Config) *Service {
	return &Service{
		Config:     c,
		jobs:       kernel.NewCollection[desired, observed](c.Records, kind),
		executions: kernel.NewCollection[batch, progress](c.Records, "execution"),
		tasks:      kernel.NewCollection[struct{}, taskState](c.Records, "task"),
		positions:  kernel.NewCollection[meta.FeedCall, struct{}](c.Records, "job-feed"),
		revisions:  kernel.NewCollection[template, struct{}](c.Records, "job-revision"),
		watches:    map[string]map[string]func(){},
		slots:      make(chan struct{}, max(c.Memory.Read().TotalMiB/hostMiBPerTask, defaultSlots)),
		runs:       map[string]*run{}, logs: map[string]*workload.Log{},
	}
}

// Run supervises tasks until ctx ends. They keep running for the next Run.
func (s *Service) Run(ctx context.Context) {
	jobs := kernel.Loop[desired, observed]{Resources: s.jobs, Reconciler: jobReconciler{s}, Log: s.Log}
	executions := kernel.Loop[batch, progress]{Resources: s.executions, Reconciler: executionReconciler{s}, Log: s.Log}
	s.workers.Go(func() { jobs.Run(ctx) })
	executions.Run(ctx)
	s.workers.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.runs)
	clear(s.watches)
}

func (s *Service) runOf(e *execution) *run {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runs[e.UID]
}

func (s *Service) logOf(jobUID string) *workload.Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs[jobUID] == nil {
		s.logs[jobUID] = &workload.Log{Dir: filepath.Join(s.LogDir, jobUID)}
	}
	return s.logs[jobUID]
}

// Logs returns the retained output of a job's tasks, oldest first.
func (s *Service) Logs(ctx context.Context, workspace, name string) ([]workload.LogLine, error) {
	r, err := s.jobs.Get(ctx, workspace, name)
	if err != nil {
		return nil, err
	}
	return s.logOf(r.UID).Lines()
}

// Images lists the images of a workspace's jobs, their revisions and unfinished executions.
func (s *Service) Images(ctx context.Context, workspace string) (images []string, err error) {
	err = s.jobs.Each(ctx, workspace, func(r *resource) error {
		images = append(images, active(r).Image)
		err := s.revisions.Each(ctx, r.UID, func(rev *revision) error {
			images = append(images, rev.Spec.Image)
			return nil
		})
		if err != nil {
			return err
		}
		return s.executions.Each(ctx, r.UID, func(e *execution) error {
			if !finished(e.Phase) {
				images = append(images, e.Spec.Template.Image)
			}
			return nil
		})
	})
	return images, err
}

func target(r *resource) deploy.Target {
	return deploy.Target{Workspace: r.Workspace, Kind: kind, Name: r.Name}
}
