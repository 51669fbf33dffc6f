// Package platform puts the control plane together: which services there are,
// and how one process is made of them. See controlplane/DESIGN.md for how to add
// a kind of resource.
//
// This package is not a supported API.
package platform

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/gateway"
	"agentdrive/controlplane/guest"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/controlplane/internal/service/build"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/controlplane/internal/service/job"
	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/internal/service/serving"
	"agentdrive/controlplane/internal/service/telemetry"
	"agentdrive/controlplane/internal/service/workspace"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	hostagent "agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/region"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// Config is what a control plane stands on.
type Config struct {
	Records   kernel.Records
	Directory *identity.Directory
	Drives    drive.Cluster
	Tokens    drive.Tokens
	Volumes   *volumes.Catalog // nil disables volumes
	// Feed reads the change feed of a drive, for the triggers of jobs.
	Feed      func(context.Context, meta.FeedCall) (meta.FeedReply, error)
	Workspace string // whose drives have the cluster's names
	Regions   region.Regions
	// TemplateScratch is the directory in which volume templates are unpacked.
	TemplateScratch string
	// VirtualMachines means that workloads run in those, and may use volumes that were written raw.
	VirtualMachines bool
	// SecretKey encrypts the variables of agents and functions, and WorkloadLogs is
	// the directory for their output. They are disabled unless both are set.
	SecretKey, WorkloadLogs string
	// MirrorLogs copies logs to Records, for a next leader that has another disk.
	MirrorLogs bool
	// AllowCallbacks lists local and private addresses that the callbacks of
	// asynchronous requests, and requests to model providers and collectors, may reach.
	AllowCallbacks []netip.AddrPort
	// RootCAs verifies model providers and collectors; nil means the system's.
	RootCAs *x509.CertPool
	// TelemetryDir keeps traces, log records and metrics, up to TelemetryLimit bytes
	// (0: the default). "" disables them.
	TelemetryDir   string
	TelemetryLimit int64
	// Gateway is the address of the run plane as clients reach it.
	Gateway string
	// GatewayURL is what clients are told instead, without a slash at its end, when a
	// proxy stands before the run plane; "": nothing else.
	GatewayURL string
	// GatewayTLS is like Gateway, for clients that reach the API over TLS; "": there is none.
	GatewayTLS string
	// PreviewDomains are those below which previews get host names; the first is the
	// default. Previews also need SecretKey.
	PreviewDomains []string
	// EgressAddresses is the pool of egress gateways. PublicIPs are reported as the
	// source of other traffic; nil means the host's public addresses.
	EgressAddresses, PublicIPs []netip.Addr
	MaxLifetime                time.Duration // of sandboxes; 0: none
	Version                    string
	Log                        *slog.Logger
	Metrics                    *obs.Registry
	// CommandWait is how long new sandboxes wait for a command without a timeout; 0: a minute.
	CommandWait time.Duration
	// LocalWorkloads means that workloads use this host's memory, so that starts wait while it is short.
	LocalWorkloads bool
	// SandboxWorkers is kernel.Loop.Workers for sandboxes.
	SandboxWorkers int
	// Mounts tells the metrics of the drives in this host's sandboxes.
	Mounts func(context.Context) ([]obs.Sample, error)
	// Console enables the routes for cluster health, drive usage and drive files.
	Console *ConsoleStorage
	// S3 starts the endpoint that serves drives as buckets; nil disables it.
	S3 func(s3gateway.Accounts) (http.Handler, error)
}

// Platform is the control plane of one process.
type Platform struct {
	Config
	drives       *drive.Service
	sandboxes    *sandbox.Service
	api          *api.Server
	uploads      upload.Server
	run          *gateway.Gateway
	front        http.Handler // of the gateway's listeners
	agent        node.Agent
	memory       capacity.Gauge
	runner       *workload.Runner
	builds       *build.Service
	served       []*serving.Service
	vault        secrets.Vault // set with served
	jobs         *job.Service
	telemetry    *telemetry.Service
	loops        []func(context.Context)
	logsRestored chan struct{} // closed by Run

	sharedCounters map[string]*obs.Counter // that followers add to the leader's

	mu   sync.Mutex // guards what follows; held while loops end
	base context.Context
	stop func() // ends the loops and waits; nil: they do not run
}

// Host is what the agent of a host needs of the control plane.
type Host interface {
	node.Granter
	// Tell notes what happened to the drives of a sandbox by itself.
	Tell(sandbox node.Spec, text string)
}

// New makes a control plane that runs sandboxes with agent.
func New(c Config, agent func(Host) (node.Agent, error)) (*Platform, error) {
	p := &Platform{Config: c, logsRestored: make(chan struct{})}
	p.drives = p.newDrives(c.Records)
	host, err := agent(forHost{p.drives, p})
	if err != nil {
		return nil, err
	}
	p.agent = host
	if c.LocalWorkloads {
		p.memory = capacity.ThisHost
	}
	backend := &workload.Host{Agent: host}
	p.runner = &workload.Runner{
		Backend: backend, Environment: p.environment, Forks: ownForks{drive.OwnForks{Drives: p.drives}},
		Records: kernel.NewCollection[workload.Spec, struct{}](c.Records, "instance"), Overlays: overlays{drive.NewOverlays(p.drives, c.Records, host)},
	}
	backend.BeforeDelete = p.runner.CommitAtEnd
	p.sandboxes = sandbox.New(sandbox.Config{
		Resources: kernel.NewCollection[sandbox.Stored, sandbox.State](c.Records, "sandbox"),
		Agent:     host, Regions: c.Regions, Gateway: p.gatewayURL, Longest: c.MaxLifetime, Forks: p.runner.Forks, Overlays: p.runner.Overlays, Memory: p.memory,
		Environment: func(r sandbox.Running) ([]node.Env, error) { return p.environment(sandboxIdentity(r)) },
		Relabeled: func(ctx context.Context, r sandbox.Running, before map[string]string) error {
			return p.drives.Relabeled(ctx, driveUser(sandboxIdentity(r)), before)
		},
	})

	c.Directory.Workloads = identities{workloads{p}}

	// One line for each kind of resource, and one for what can be reached in it.
	p.loops = []func(context.Context){
		loop(c.Log, p.drives.Drives, p.drives),
		(&kernel.Loop[sandbox.Stored, sandbox.State]{Resources: p.sandboxes.Resources, Reconciler: p.sandboxes, Workers: c.SandboxWorkers, Log: c.Log}).Run,
	}
	workspaces := &workspace.Service{
		Directory: c.Directory, Regions: c.Regions.Names(), Locate: c.Regions.Location, EgressAvailable: len(c.EgressAddresses) > 0,
	}
	services := []api.Service{
		workspaces,
		workspace.Features{Flags: map[string]bool{"generation_mk31": c.Volumes != nil}}, // means ephemeral volumes
		p.drives,
		p.sandboxes,
		p.egressService(),
		p.consoleService(),
		p.filesService(),
	}
	services = append(services, p.imageServices()...)
	services = append(services, p.volumeServices()...)
	services = append(services, p.snapshotService())
	reachable := map[string]gateway.Backend{"sandboxes": p.sandboxes}
	served, err := p.servingServices(reachable)
	if err != nil {
		return nil, err
	}
	services = append(services, served...)
	services = append(services, p.jobServices()...)
	services = append(services, p.scheduleServices()...)

	p.run = &gateway.Gateway{Who: c.Directory, Backends: reachable, Log: c.Log, PublicURL: c.GatewayURL}
	models, err := p.modelServices(reachable)
	if err != nil {
		return nil, err
	}
	services = append(services, models...)
	p.front = p.withJobURLs(p.run)
	if c.S3 != nil {
		if err := p.serveS3(); err != nil {
			return nil, err
		}
		workspaces.S3Endpoint = p.gatewayURL
	}
	services = append(services, p.previewServices()...)
	p.api, err = api.New(api.Options{
		Who: c.Directory, Log: c.Log, Metrics: c.Metrics, Mounts: c.Mounts, Version: c.Version, Sandbox: append(guest.Routes(), hostagent.Routes()...),
	}, services...)
	return p, err
}

func (p *Platform) newDrives(records kernel.Records) *drive.Service {
	s := &drive.Service{
		Drives:  kernel.NewCollection[drive.Stored, drive.State](records, "drive"),
		Cluster: p.Drives, Tokens: p.Tokens, Issuer: p.Directory, Regions: p.Regions, Workspace: p.Workspace, Workloads: workloads{p},
		PruneOnGrant: p.VirtualMachines,
		FindWorkspace: func(ctx context.Context, name string) error {
			_, err := p.Directory.GetWorkspace(ctx, name)
			return err
		},
	}
	if servers, ok := p.Drives.(drive.Servers); ok {
		s.Meta, s.DeletedParents = servers.Client, kernel.NewCollection[drive.Stored, drive.State](records, "deleted-drive")
	}
	if p.Console != nil {
		s.Link = p.Console.Link
	}
	return s
}

// loop makes the loop of one kind of resource.
func loop[S, T any](log *slog.Logger, c *kernel.Collection[S, T], r kernel.Reconciler[S, T]) func(context.Context) {
	l := &kernel.Loop[S, T]{Resources: c, Reconciler: r, Log: log}
	return l.Run
}

// Listeners are where a Platform answers.
type Listeners struct{ API, Gateway []net.Listener }

// Handlers returns the REST API and the run plane, for a caller that has its own
// listeners. They need Run.
func (p *Platform) Handlers() (restAPI, gateway http.Handler) {
	return markOrigin(p.afterLogs(p.withConsole(p.uploads.Wrap(p.withOTLP(p.withJobURLs(p.withMCP(p.withRemote(p.api)))))))), p.front
}

// Run reconciles, and serves the REST API and the run plane, until ctx ends or a
// listener fails. It closes the listeners.
func (p *Platform) Run(ctx context.Context, on Listeners) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer p.mirrorLogs(ctx)()
	p.mu.Lock()
	p.base = ctx
	p.mu.Unlock()
	defer p.runTelemetry()()
	p.Resume()
	failed := make(chan error)
	serve := func(list []net.Listener, h http.Handler) {
		for _, l := range list {
			go func() { failed <- api.Serve(ctx, l, h, p.Log) }()
		}
	}
	restAPI, gateway := p.Handlers()
	serve(on.API, restAPI)
	serve(on.Gateway, gateway)
	var err error
	for range len(on.API) + len(on.Gateway) {
		err = errors.Join(err, <-failed)
		cancel()
	}
	<-ctx.Done()
	p.hold()
	return err
}

// gatewayURL is where the run plane answers a client that reached the API at
// base: by its own way for programs in sandboxes, else at GatewayURL, else at the same
// host, if the gateway has no host of its own.
func (p *Platform) gatewayURL(base string) string {
	if base == "http://"+node.InsideAPI {
		return "http://" + node.InsideGateway
	}
	if p.GatewayURL != "" {
		return p.GatewayURL
	}
	scheme, address := "http://", p.Gateway
	secure := p.GatewayTLS != "" && strings.HasPrefix(base, "https:")
	if secure { // under the client's name for this host, which the certificate has
		scheme, address = "https://", p.GatewayTLS
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || !secure && host != "" && !net.ParseIP(host).IsUnspecified() {
		return scheme + address
	}
	if u, err := url.Parse(base); err == nil && u.Hostname() != "" {
		host = u.Hostname()
	}
	return scheme + net.JoinHostPort(host, port)
}

// forHost is a Host.
type forHost struct {
	node.Granter
	p *Platform
}

// tellLimit bounds the time to store an event.
const tellLimit = 10 * time.Second

func (h forHost) Tell(s node.Spec, text string) {
	ctx, cancel := context.WithTimeout(context.Background(), tellLimit)
	defer cancel()
	if err := h.p.sandboxes.Tell(ctx, s, text); err != nil {
		h.p.Log.Warn("failed to record a sandbox event", "sandbox", s.ID, "event", text, "err", err)
	}
}
