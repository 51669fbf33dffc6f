package roles

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/build"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/disks"
	nodedrives "agentdrive/controlplane/node/drives"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/node/network"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/node/overlays"
	"agentdrive/controlplane/platform"
	"agentdrive/fuseclient"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/guestfile"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// host is the agent of this host with its parts; without sandboxes only the
// agent, and why.
type host struct {
	node.Agent
	node.SavingAgent
	node.OverlayAgent
	layers  *overlays.Manager // nil unless sandboxes run on this host
	off     string
	local   *agent.Agent     // Agent, unless sandboxes are off
	network *network.Network // nil: there is none
	runtime *oci.Runtime
	mounter *oci.Mounter
	pods    *kube.Backend // nil unless workloads run on Kubernetes
	drives  *nodedrives.Drives
	builds  build.Config
	work    sync.WaitGroup
	unsaved sync.Map // sandboxes whose last Shelve failed
	pools   []node.Pool
	log     *slog.Logger

	stopWatch func()                                // stops watching the firewall
	noNetwork error                                 // why network is nil
	noRuntime func(context.Context) *health.Problem // nil if a sandbox can start; not set for pods
}

// openHost makes the agent of this host. Where the host cannot run sandboxes it
// says so, and drives work all the same.
func openHost(
	ctx context.Context, c ControlPlane, catalog *volumes.Catalog, granter node.Granter, event func(s node.Spec, text string), log *slog.Logger,
) (*host, error) {
	images, err := image.Open(c.Data.Images())
	if err != nil {
		return nil, err
	}
	attached, err := VolumeHost(c.Data, catalog, c.Servers, c.KeyFile)
	if err != nil {
		return nil, err
	}
	if err := c.Data.Make(); err != nil { // volume daemons need the log directory
		return nil, err
	}
	settings, err := builder.LoadSettings(string(c.Data))
	if err != nil {
		return nil, err
	}
	inside, program, err := publishInside(c.Dir, settings)
	if err != nil {
		return nil, err
	}
	// A virtual machine has the whole program in its memory anyway, and its jail on the host needs that too.
	if c.guest != "" && c.Config.VM == nil {
		if program, err = guestfile.Publish(filepath.Join(inside, node.CurrentProgram), c.guest); err != nil {
			return nil, errs.E("controlplane.program", errs.IO, "", err)
		}
	}
	cfg := oci.Config{
		Dir: c.Data.Sandboxes(), Images: images, Program: program, Args: []string{"guest"},
		Inside: inside, Env: settings.Env, NoNetAdmin: c.Config.NoNetAdmin, AllowNested: c.Config.AllowNested,
		GVisor: c.Config.GVisor, VM: vmConfig(c),
		Key: c.Key, Servers: c.Servers, Log: log,
	}
	if catalog != nil {
		cfg.Memories = platform.StateStore(catalog)
	}
	var noNetwork error
	if os.Geteuid() == 0 { // otherwise the runtime says what is missing
		if cfg.Network, err = network.Open(network.Config{
			Owner: string(c.Data), Allow: settings.FirewallExceptions(), Sources: c.Config.EgressAddresses,
		}); err != nil {
			cfg.NoNetwork, noNetwork = err.Error(), err
		} else if cfg.Network.Forwards() {
			log.Info("enabled IPv4 forwarding on this host for sandboxes; it will stay enabled")
		}
	}
	if cfg.Network != nil {
		if cfg.Egress, err = openEgress(c.Dir, inside, settings); err != nil {
			return nil, err
		}
		cfg.Egress.Resolvers, cfg.Egress.Dial, cfg.Egress.DialFrom = cfg.Network.Resolvers(), cfg.Network.Dial, cfg.Network.DialFrom
		cfg.Egress.Relayed = cfg.Network.Relayed()
	}
	h := &host{pools: c.Config.Pools, log: log, network: cfg.Network, noNetwork: noNetwork, stopWatch: func() {}}
	h.builds = build.Config{Dir: filepath.Join(string(c.Dir), "builds"), Concurrency: settings.Concurrency, Timeout: settings.Timeout}
	h.runtime, err = oci.New(ctx, cfg)
	if errs.Is(err, errs.Unsupported) {
		log.Warn("sandboxes are unavailable on this host", "why", err)
		refusing := agent.New(nil, nil, images) // still releases images
		h.SavingAgent, h.OverlayAgent = refusing, refusing
		h.Agent, h.off = platform.Off{Why: err.Error(), Hint: errs.HintOf(err)}, err.Error()
		h.noRuntime = func(ctx context.Context) *health.Problem {
			return runtimeProblem(ctx, err, cfg.GVisor || cfg.VM != nil, images)
		}
		return h, nil
	}
	if err != nil {
		return nil, err
	}
	h.noRuntime = func(ctx context.Context) *health.Problem {
		if err := h.runtime.CheckRoot(ctx); err != nil {
			return runtimeProblem(ctx, err, cfg.GVisor || cfg.VM != nil, images)
		}
		return nil
	}
	layers, err := h.openMounts(c, granter, event)
	if err != nil {
		return nil, errors.Join(err, h.runtime.Close())
	}
	if h.network != nil {
		watching, stop := context.WithCancel(ctx)
		h.stopWatch = stop
		h.work.Go(func() { h.network.Watch(watching, log) })
	}
	a := agent.New(h.runtime, h.drives, images)
	a.UseVolumes(&disks.Manager{Dir: filepath.Join(attached.Dir, "workloads"), Host: attached, Log: log, Raw: cfg.VM != nil})
	a.UseOverlays(layers)
	a.UseStandby(c.Config.StandbyAfter, log)
	if cfg.VM != nil {
		a.UseHibernation(c.Config.VM.HibernateAfter)
	} else if c.Config.StandbyAfter > 0 && !h.runtime.CanFreeze() {
		log.Warn("standby is unavailable because this host has no cgroup v2; sandboxes keep running")
	}
	h.Agent, h.SavingAgent, h.OverlayAgent, h.local = a, a, a, a
	h.builds.Builder = &builder.Builder{Dir: filepath.Join(c.Data.Images(), "cache"), Images: images, Runtime: h.runtime, Settings: settings}
	return h, nil
}

// openMounts sets up the drives of this host's sandboxes, and returns their overlays.
func (h *host) openMounts(c ControlPlane, granter node.Granter, event func(s node.Spec, text string)) (agent.Overlays, error) {
	keyFile, err := filepath.Abs(cmp.Or(c.KeyFile, c.Data.KeyFile()))
	if err != nil {
		return nil, err
	}
	h.mounter = &oci.Mounter{Client: withMemory(MounterWithKey(c.Data, c.Servers, keyFile), c.Config.MountMemory), Runtime: h.runtime, Servers: c.Servers, Key: c.Key, Log: h.log}
	h.drives, err = nodedrives.New(nodedrives.Config{
		Dir: filepath.Join(c.Data.Sandboxes(), "drives"), Mounter: h.mounter, Sandboxes: h.runtime,
		Granter: granter, Log: h.log, Event: event,
	})
	if err != nil {
		return nil, err
	}
	m := &overlays.Manager{Mounter: h.mounter.Client}
	if m.Dir, err = overlayDir(c.Data); err != nil {
		return nil, err
	}
	if c.Key != nil { // a host that only ends its sandboxes has no key
		m.Link, err = fuseclient.NewLink(fuseclient.LinkConfig{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Cache: 16 << 20, Log: h.log})
	}
	h.layers = m
	return &agent.LocalOverlays{OverlayRuntime: h.runtime, Manager: m}, err
}

// overlayDir returns overlays.Manager.Dir.
func overlayDir(d cluster.Dir) (string, error) {
	dir, err := filepath.Abs(string(d))
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	return filepath.Join(dir, "overlays"), err
}

// runtimeProblem returns nil for a host that is meant only for drives: its operator has neither chosen a runtime nor added an image.
func runtimeProblem(ctx context.Context, why error, chosen bool, images *image.Store) *health.Problem {
	p := &health.Problem{Cause: "no sandbox can start: " + why.Error(), Remedy: cmp.Or(errs.HintOf(why), "run `agentdrive doctor`, or choose another --sandbox-runtime")}
	if chosen {
		return p
	}
	if have, err := images.Images(ctx); err == nil && len(have) == 0 {
		return nil
	}
	p.Remedy += "; if this host needs no sandboxes, remove its images with `agentdrive image rm`"
	return p
}

// shareBases lets built images share their base, once no earlier release can return to this host.
func (h *host) shareBases(mc *metaclient.Client) {
	if b, ok := h.builds.Builder.(*builder.Builder); ok {
		b.ShareBases = func(ctx context.Context) bool {
			m, err := mc.Map(ctx)
			return err == nil && m.ClusterVersion >= meta.GateSharedBases
		}
	}
}

// openEgress also publishes the proxy's certificate in the directory that sandboxes see.
func openEgress(d plane.Dir, inside string, settings *builder.Settings) (*egress.Proxy, error) {
	authority, err := egress.OpenAuthority(filepath.Join(string(d), "egress-authority.pem"))
	if err != nil {
		return nil, err
	}
	return publishAuthority(authority, inside, settings)
}

func publishAuthority(authority *egress.Authority, inside string, settings *builder.Settings) (*egress.Proxy, error) {
	bundle := filepath.Join(inside, node.EgressCAFile)
	err := errors.Join(atomicfile.Write(bundle, append([]byte(settings.CABundle()), authority.PEM()...)), os.Chmod(bundle, 0o644))
	return &egress.Proxy{Authority: authority, Roots: settings.Transport().TLSClientConfig.RootCAs}, err
}

// networkProblem returns nil if the sandboxes of this host reach the outside, or are pods.
func (h *host) networkProblem() *health.Problem {
	err := h.noNetwork
	if h.pods == nil && h.network != nil {
		err = h.network.Check()
	}
	if err == nil {
		return nil
	}
	return &health.Problem{Cause: "sandboxes have no network: " + err.Error(), Remedy: cmp.Or(errs.HintOf(err), "run `agentdrive doctor`")}
}

func (h *host) poolStates(ctx context.Context) (states []plane.Pool) {
	for _, p := range h.pools {
		ready, err := h.runtime.ReadyIn(ctx, p)
		state := plane.Pool{Image: p.Image, Workspace: p.Workspace, MemoryMiB: p.MemoryMiB, Size: p.Size, Ready: ready}
		if err != nil {
			state.Why = err.Error()
		}
		states = append(states, state)
	}
	return states
}

// SetEgress implements node.EgressSetter.
func (h *host) SetEgress(id string, rules *node.Egress) error {
	if h.runtime == nil {
		return nil
	}
	return h.runtime.SetEgress(id, rules)
}

// BuildConfig implements platform.BuildHost.
func (h *host) BuildConfig() build.Config { return h.builds }

// Signal implements node.Signaler.
func (h *host) Signal(id string, sig syscall.Signal) (int, error) {
	if h.local == nil {
		return 0, nil
	}
	return h.local.Signal(id, sig)
}

// AllowStandby implements node.Standby.
func (h *host) AllowStandby(id string) {
	if h.local != nil {
		h.local.AllowStandby(id)
	}
}

// InStandby implements node.Standby.
func (h *host) InStandby(id string) bool { return h.local != nil && h.local.InStandby(id) }

// follow has watches in sandboxes tell what others do on mounted drives.
func (h *host) follow(f agent.Feeds) {
	if h.local != nil {
		h.local.Follow(f)
	}
}

// keep brings the drives of sandboxes back that ended with a mount daemon, and fills the pools, until
// ctx ends. The granter must work.
func (h *host) keep(ctx context.Context) {
	if h.pods != nil {
		h.work.Go(func() { h.pods.Run(ctx) })
	} else if h.drives != nil {
		h.work.Go(func() { h.drives.Run(ctx) })
	}
	if h.runtime != nil && len(h.pools) > 0 {
		h.work.Go(func() {
			if err := h.runtime.KeepPools(ctx, h.pools); err != nil {
				h.log.Warn("the pools have ended with an error", "err", err)
			}
		})
	}
}

// close lets go of what runs; it goes on. Where nothing runs, nothing is left on
// the host. The context of keep has ended.
func (h *host) close() error {
	h.stopWatch()
	h.work.Wait()
	if h.runtime == nil {
		return nil
	}
	running, err := h.runtime.List(context.Background())
	running = slices.DeleteFunc(running, func(s node.State) bool { return h.runtime.Hibernation(s.ID) != nil })
	isIdle := err == nil && len(running) == 0
	if isIdle && h.network != nil {
		err = h.network.Close()
	}
	if isIdle && h.layers != nil {
		err = errors.Join(err, h.layers.SuspendAll(context.Background()))
	}
	if h.layers != nil && h.layers.Link != nil {
		err = errors.Join(err, h.layers.Link.Close())
	}
	return errors.Join(err, h.runtime.Close())
}

// publishInside fills the directory that workloads see.
func publishInside(d plane.Dir, settings *builder.Settings) (inside, program string, err error) {
	if inside, err = d.Inside(); err != nil {
		return "", "", err
	}
	if program, err = ownProgram(d); err != nil {
		return "", "", err
	}
	return inside, program, errors.Join(offerUpgrade(program, inside), settings.WriteFiles(inside))
}

// ownProgram keeps a copy of this program for sandboxes to run, so that a new
// version can take the place of this one. What runs keeps the old file.
func ownProgram(d plane.Dir) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", errs.E("controlplane.program", errs.IO, "", err)
	}
	mine, err := os.Stat(self)
	if err != nil {
		return "", errs.E("controlplane.program", errs.IO, "", err)
	}
	name := filepath.Join(string(d), "agentdrive")
	if old, err := os.Stat(name); err == nil && old.Size() == mine.Size() && old.ModTime().Equal(mine.ModTime()) {
		return name, nil
	}
	tmp := name + ".new"
	err = copyProgram(self, tmp)
	if err == nil {
		err = os.Chtimes(tmp, mine.ModTime(), mine.ModTime())
	}
	if err == nil {
		err = os.Rename(tmp, name)
	}
	if err != nil {
		return "", errs.E("controlplane.program", errs.IO, "", err)
	}
	return name, nil
}

// offerUpgrade links the program where running sandboxes can execute it.
func offerUpgrade(program, inside string) error {
	next := program + ".link"
	_ = os.Remove(next)   // left by a crash
	defer os.Remove(next) // renaming does nothing if the link is already there
	if err := os.Link(program, next); err != nil {
		return err
	}
	return os.Rename(next, filepath.Join(inside, node.CurrentProgram))
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Chmod(0o755), out.Close()) // whatever the umask is
}

// EndSandboxes ends the sandboxes that a control plane left behind.
func (r Runner) EndSandboxes(ctx context.Context, d cluster.Dir) (err error) {
	sandboxes, _ := os.ReadDir(filepath.Join(d.Sandboxes(), "sandboxes")) // a host may never have had any
	bases, _ := os.ReadDir(filepath.Join(string(d), "overlays", "bases"))
	if len(sandboxes)+len(bases) == 0 {
		return nil
	}
	config, err := cluster.Load(d)
	if err != nil && !errs.Is(err, errs.NotExist) { // a control plane's own directory has no cluster
		return err
	}
	c := ControlPlane{Data: d, Dir: plane.In(d), Servers: config.Metaservers()}
	h, err := openHost(ctx, c, nil, nobody{}, func(node.Spec, string) {}, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.close()) }()
	list, err := h.List(ctx)
	for _, s := range list {
		err = errors.Join(err, h.Shelve(ctx, s.ID))
	}
	return err
}

// nobody grants nothing: who ends sandboxes mounts no drives.
type nobody struct{}

func (nobody) Grant(context.Context, node.Spec, node.DriveMount) (node.Grant, error) {
	return node.Grant{}, errs.E("drive.grant", errs.Unavailable, "the control plane is not running", nil)
}
