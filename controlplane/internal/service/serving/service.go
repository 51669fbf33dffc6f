// Package serving runs agents and MCP functions: HTTP servers with revisions that
// scale with their requests. See DESIGN.md.
package serving

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"

	"golang.org/x/sync/semaphore"

	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/keylock"
)

// Config configures a Service.
type Config struct {
	Kind      string // agent or function
	Records   kernel.Records
	Runner    *workload.Runner
	Builds    deploy.Builds
	Regions   region.Regions
	SecretKey []byte // encrypts variables
	LogDir    string
	Log       *slog.Logger
	// Paths is shared by the services of both kinds; nil suits one that runs alone.
	Paths *PathLocks
	// Standby freezes idle instances; nil disables that.
	Standby node.Standby
	// AllowCallbacks lists local and private addresses that callbacks may reach.
	AllowCallbacks []netip.AddrPort
	// Gateway returns the gateway's URL for a client that reached the API at base.
	Gateway func(base string) string
	// PinImage checks that an image exists, and returns a stable reference to it.
	PinImage func(ctx context.Context, workspace, ref string) (string, error)
	// CheckVolume says why a holder cannot attach a volume; nil disables volumes.
	CheckVolume func(ctx context.Context, workspace, volume, region, holder string) error
	// Policies, Connections and Catalog may be set after New, before the first request.
	Policies    deploy.Placer
	Connections Connections
	Catalog     Catalog
}

// Service is the API, reconciler and gateway backend of one kind.
type Service struct {
	Config
	resources   *kernel.Collection[desired, observed]
	vault       secrets.Vault
	queue       *queue
	aliases     aliasCache
	supervisors sync.WaitGroup
	// creating orders the creations by workspace and name. The build of a second would cancel that of the first.
	creating keylock.Locks[[2]string]

	mu    sync.RWMutex
	pools map[poolKey]*pool
}

type poolKey struct{ workspace, name string }

// New returns the service. It serves requests while Run does.
func New(c Config) (*Service, error) {
	v, err := secrets.New(c.SecretKey)
	s := &Service{Config: c, vault: v, resources: kernel.NewCollection[desired, observed](c.Records, c.Kind), pools: map[poolKey]*pool{}}
	s.Paths = cmp.Or(c.Paths, new(PathLocks))
	s.aliases.lock = semaphore.NewWeighted(1)
	s.queue = &queue{
		Service: s, requests: kernel.NewCollection[asyncRequest, asyncProgress](c.Records, c.Kind+"-request"),
		callbacks: callbackTransport(c.AllowCallbacks),
	}
	return s, err
}

// Run supervises instances until ctx ends. They keep running for the next Run.
func (s *Service) Run(ctx context.Context) {
	loop := kernel.Loop[desired, observed]{Resources: s.resources, Reconciler: reconciler{s}, Log: s.Log}
	async := kernel.Loop[asyncRequest, asyncProgress]{Resources: s.queue.requests, Reconciler: s.queue, Workers: queueWorkers, Log: s.Log}
	s.supervisors.Go(func() { async.Run(ctx) })
	loop.Run(ctx)
	s.mu.Lock()
	for _, p := range s.pools {
		p.close()
	}
	clear(s.pools)
	s.mu.Unlock()
	s.supervisors.Wait()
}

func (s *Service) pool(workspace, name string) *pool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.pools[poolKey{workspace, name}]
}

func (s *Service) identity(r *resource) workload.Identity {
	return workload.Identity{Workspace: r.Workspace, Kind: s.Kind, Name: r.Name, Region: r.Spec.Region}
}

func (s *Service) target(r *resource) deploy.Target {
	return deploy.Target{Workspace: r.Workspace, Kind: s.Kind, Name: r.Name}
}

func (s *Service) logOf(r *resource) *workload.Log {
	return &workload.Log{Dir: filepath.Join(s.LogDir, r.UID)}
}

// Logs returns the retained output of all instances, oldest first.
func (s *Service) Logs(ctx context.Context, workspace, name string) ([]workload.LogLine, error) {
	p, err := s.awaitPool(ctx, workspace, name)
	if err != nil {
		return nil, err
	}
	return p.log.Lines()
}

// VolumeUser returns the holder that reserves a volume, even at scale zero, or "".
func (s *Service) VolumeUser(ctx context.Context, workspace, volume string) (holder string, err error) {
	err = s.resources.Each(ctx, workspace, func(r *resource) error {
		for _, rev := range r.Spec.Revisions {
			if (r.Status.Routing.has(rev.ID) || rollingOut(r) && r.Spec.Routing.has(rev.ID)) && rev.usesVolume(volume) {
				holder = s.identity(r).Holder()
			}
		}
		return nil
	})
	return holder, err
}

// Images lists the images of all revisions in a workspace.
func (s *Service) Images(ctx context.Context, workspace string) (images []string, err error) {
	err = s.resources.Each(ctx, workspace, func(r *resource) error {
		for _, rev := range r.Spec.Revisions {
			images = append(images, rev.Image)
		}
		return nil
	})
	return images, err
}
