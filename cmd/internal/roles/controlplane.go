package roles

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/drive"
	who "agentdrive/controlplane/identity"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/platform"
	"agentdrive/controlplane/region"
	"agentdrive/controlplane/sandbox"
	"agentdrive/fuseclient/s3gateway"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// developer is who has the development key of a data directory.
const developer = "developer@localhost"

// ControlPlane runs the control plane and the agent of this host.
func (r Runner) ControlPlane(ctx context.Context, c ControlPlane) (err error) {
	log, err := logger(c.Log, c.LogFormat, c.LogLevel)
	if err != nil {
		return err
	}
	log = log.With("role", "controlplane")
	c.guest = r.Guest
	key, err := c.Dir.Key()
	if err != nil {
		return err
	}
	lock, err := lockPlane(ctx, c.Dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	mc, err := metaclient.New(metaclient.Config{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mc.Close()) }()
	done := obs.Waiting(log.With("servers", c.Servers), "the metadata servers")
	err = awaitConfirmed(ctx, mc, log)
	done()
	if err != nil {
		return err
	}
	mc.WatchMap(nil)
	records := kernel.NewCluster(mc)
	directory, err := who.Open(ctx, records)
	if err != nil {
		return err
	}
	if err := directory.Grant(ctx, plane.Workspace, developer, key); err != nil {
		return err
	}
	election, err := newElection(c, records, log)
	if err != nil {
		return err
	}
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	watchdog := new(disk.Watchdog)
	go watchdog.Run(watching, c.StableDir, log)
	election.Stalled = watchdog.Hung
	s3 := planeS3{config: s3gateway.Config{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Log: log}}
	defer func() { err = errors.Join(err, s3.close()) }()
	asFollower := platform.Config{Directory: directory, Drives: drive.Servers{Client: mc}, Workspace: plane.Workspace, S3: s3.start}
	return runReplica(ctx, c, election, asFollower, func(ctx context.Context, l leadership) error {
		return r.lead(ctx, c, mc, directory, l)
	})
}

func (c ControlPlane) regions() (region.Regions, error) {
	regions, err := region.Parse(c.Config.Regions)
	if err != nil {
		return regions, err
	}
	return regions.WithLocations(c.Config.RegionLocations)
}

// lead runs the services until ctx ends.
func (r Runner) lead(ctx context.Context, c ControlPlane, mc *metaclient.Client, directory *who.Directory, l leadership) (err error) {
	log, records := l.log, l.term.Records()
	regions, err := c.regions()
	if err != nil {
		return err
	}
	longest, err := sandbox.Lifetime(c.Config.MaxLifetime)
	if err != nil {
		return err
	}
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Log: log})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, catalog.Close()) }()
	settings, err := builder.LoadSettings(string(c.Data))
	if err != nil {
		return err
	}
	console, err := r.consoleStorage(c, mc, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, console.Link.Close()) }()
	metrics := r.registry("controlplane")
	s3 := planeS3{config: s3gateway.Config{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Metrics: metrics, Log: log}}
	defer func() { err = errors.Join(err, s3.close()) }()
	hctx, stop := context.WithCancel(ctx)
	var h *host
	workers := 0
	if c.Kubernetes != nil {
		workers = podWorkers
	}
	p, err := platform.New(platform.Config{
		Records: records, Directory: directory, Volumes: catalog, TemplateScratch: TemplateScratch(c.Data),
		Drives: drive.Servers{Client: mc}, Tokens: signer{c.Key, mc}, Workspace: plane.Workspace, Regions: regions,
		Gateway: c.Gateway.Addr().String(), GatewayURL: c.Config.GatewayURL, VirtualMachines: c.Config.VM != nil || c.Kubernetes != nil && c.Kubernetes.VM != nil,
		MaxLifetime: longest, Version: r.Version, Log: log, Metrics: metrics, S3: s3.start,
		SecretKey: string(c.Key.StorageKey()), WorkloadLogs: filepath.Join(c.StableDir, "workload-logs"),
		Mounts: Mounter(c.Data, c.Servers).Metrics, AllowCallbacks: settings.Allowed(),
		RootCAs: settings.Transport().TLSClientConfig.RootCAs, TelemetryDir: filepath.Join(c.StableDir, "telemetry"), TelemetryLimit: c.Config.TelemetryBytes,
		EgressAddresses: c.Config.EgressAddresses, PublicIPs: c.Config.PublicIPs, MirrorLogs: c.Kubernetes != nil,
		PreviewDomains: c.Config.PreviewDomains, GatewayTLS: addressOf(c.GatewayTLS), Console: console, SandboxWorkers: workers,
		CommandWait: c.Config.CommandWait, LocalWorkloads: c.Kubernetes == nil,
		Feed: func(ctx context.Context, call meta.FeedCall) (reply meta.FeedReply, err error) {
			err = mc.Leader(ctx, call.Group, meta.CallFeed, &call, &reply)
			return reply, err
		},
	}, func(to platform.Host) (node.Agent, error) {
		if c.Kubernetes != nil {
			h, err = openPods(ctx, c, settings, kube.Config{
				Records: records, Term: l.term.Number, CheckTerm: l.term.Check, Catalog: catalog, Regions: regions, Granter: to, Event: to.Tell, Log: log,
			})
		} else if h, err = openHost(ctx, c, catalog, to, to.Tell, log); err == nil {
			h.shareBases(mc)
		}
		if err != nil {
			return nil, err
		}
		h.follow(mc)
		if h.pods != nil {
			return h.Agent, nil
		}
		return h, nil
	})
	defer func() {
		stop()
		if h != nil {
			err = errors.Join(err, h.close())
		}
	}()
	if err != nil {
		return err
	}
	h.keep(hctx)
	control, err := ctl.Listen(c.Dir.Socket(), control{p, h, l.stalled}.answer)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, control.Close()) }()
	log.Info("control plane started", "api", c.API.Addr().String(), "gateway", c.Gateway.Addr().String())
	return l.run(ctx, p)
}

// control answers on the control socket.
type control struct {
	p *platform.Platform
	h *host

	diskHangs func() bool
}

func (c control) answer(ctx context.Context, op string, _ json.RawMessage) (any, error) {
	switch op {
	case plane.OpState:
		return c.state(ctx)
	case plane.OpEmpty:
		return nil, c.p.Empty(ctx)
	case plane.OpResume:
		c.p.Resume()
		return nil, nil
	}
	return nil, errs.E("controlplane", errs.Unsupported, "control operation "+op, nil)
}

func (c control) state(ctx context.Context) (plane.State, error) {
	st := plane.State{ControlPlane: plane.Part{State: plane.Up, Pid: os.Getpid()}, Node: plane.Part{State: plane.Up, Pid: os.Getpid()}}
	if c.diskHangs() { // listing the sandboxes needs that disk
		st.HungDisk = &health.Problem{Cause: "the control plane's disk does not complete writes", Remedy: "check the disk and the kernel's log"}
		return st, nil
	}
	if c.h.off != "" {
		st.Node, st.NoRuntime = plane.Part{State: plane.Off, Why: c.h.off}, c.h.noRuntime(ctx)
		return st, nil
	}
	if c.h.noRuntime != nil {
		st.NoRuntime = c.h.noRuntime(ctx)
	}
	st.NoNetwork, st.Pools = c.h.networkProblem(), c.h.poolStates(ctx)
	running, err := c.p.Running(ctx)
	if err != nil {
		return st, err
	}
	for _, r := range running {
		s := plane.Sandbox{
			Name: r.Sandbox.Name, Workspace: r.Sandbox.Workspace, State: string(r.State.Phase),
			Isolation: string(r.State.Isolation), Weaker: r.State.Weaker, Drives: []plane.Drive{},
		}
		mounts, err := c.h.drives.Mounts(ctx, r.State.ID)
		if err != nil && !errs.Is(err, errs.NotExist) {
			return st, err
		}
		if o := r.Sandbox.Overlay; o != nil {
			s.Drives = append(s.Drives, plane.Drive{Drive: o.From, Path: o.DrivePath, Mount: o.MountPath, Mode: plane.OverlayMode})
		}
		for _, m := range mounts {
			s.Drives = append(s.Drives, plane.Drive{Drive: m.Drive, Path: m.DrivePath, Mount: m.MountPath, Mode: m.Mode.String()})
		}
		st.Sandboxes = append(st.Sandboxes, s)
	}
	return st, nil
}

// planeS3 owns the control plane's S3 endpoint.
type planeS3 struct {
	config  s3gateway.Config
	gateway *s3gateway.Gateway
}

func (s *planeS3) start(accounts s3gateway.Accounts) (_ http.Handler, err error) {
	s.config.Accounts = accounts
	s.gateway, err = s3gateway.New(s.config)
	return s.gateway, err
}

func (s *planeS3) close() error {
	if s.gateway == nil {
		return nil
	}
	return s.gateway.Close()
}
