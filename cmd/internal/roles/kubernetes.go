package roles

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"

	"github.com/google/go-containerregistry/pkg/authn"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/build"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/disks"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/node/network"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/node/overlays"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/platform"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc"
	"agentdrive/volumes"
)

// podWorkers is how many sandboxes start at once. A pod takes seconds, mostly waiting.
const podWorkers = 64

// podAgent is the node.Agent of a Kubernetes cluster.
type podAgent struct {
	*kube.Backend
	builds build.Config
}

// For followers.
var (
	_ node.Locator = podAgent{}
	_ node.Waker   = podAgent{}
)

var _ node.OverlayAgent = podAgent{}

// podAgentWithRules also takes network rules, which are refused otherwise.
type podAgentWithRules struct {
	podAgent
	node.EgressSetter
}

// BuildConfig implements platform.BuildHost.
func (a podAgent) BuildConfig() build.Config { return a.builds }

func registries(settings *builder.Settings) image.Registries {
	return image.Registries{Transport: settings.Transport(), Keychain: authn.DefaultKeychain}
}

// openPods is openHost for Kubernetes. This process then runs only builds.
func openPods(ctx context.Context, c ControlPlane, settings *builder.Settings, config kube.Config) (*host, error) {
	config.Settings, config.Key, config.Env, config.NoNetAdmin = *c.Kubernetes, c.Key, settings.Env, c.Config.NoNetAdmin
	config.Registries, config.Memories = registries(settings), platform.StateStore(config.Catalog)
	backend, err := kube.Open(ctx, config)
	if err != nil {
		return nil, err
	}
	h := &host{pods: backend, local: backend.Agent, drives: backend.Drives, stopWatch: func() {}}
	h.builds = build.Config{Dir: filepath.Join(string(c.Dir), "builds"), Concurrency: settings.Concurrency, Timeout: settings.Timeout}
	if config.Registry != "" {
		h.builds.Builder = backend.Builder(func() (*builder.Builder, error) {
			program, err := os.Executable() // it also runs inside build steps
			if err != nil {
				return nil, err
			}
			images, err := image.Open(c.Data.Images())
			if err == nil {
				h.network, err = network.Open(network.Config{Owner: string(c.Data), Allow: settings.FirewallExceptions()})
			}
			if err == nil {
				h.runtime, err = oci.New(ctx, oci.Config{Dir: c.Data.Sandboxes(), Images: images, Network: h.network, Program: program})
			}
			return &builder.Builder{Dir: filepath.Join(c.Data.Images(), "cache"), Images: images, Runtime: h.runtime, Settings: settings}, err
		})
	}
	backend.UseStandby(c.Config.StandbyAfter, config.Log)
	h.Agent = podAgent{backend, h.builds}
	if setter := backend.EgressSetter(); setter != nil {
		h.Agent = podAgentWithRules{podAgent{backend, h.builds}, setter}
	}
	return h, nil
}

// NodeAgent runs the agent of a Kubernetes node.
func (r Runner) NodeAgent(ctx context.Context, c NodeAgent) (err error) {
	if err := c.Data.Make(); err != nil {
		return err
	}
	settings, err := builder.LoadSettings(c.Settings)
	if err != nil {
		return err
	}
	var proxy *egress.Proxy
	err = podhost.CreateForPods(func() error {
		inside, _, err := publishInside(plane.In(c.Data), settings)
		if err == nil {
			proxy, err = openEgress(plane.In(c.Data), inside, settings)
		}
		return err
	})
	if err == nil {
		err = oci.AllowExec(string(plane.In(c.Data))) // the mount propagates to the node, where pods bind it
	}
	if err != nil {
		return err
	}
	catalog, err := volumes.NewCatalog(c.Cluster)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, catalog.Close()) }()
	attached, err := VolumeHost(c.Data, catalog, c.Cluster.Servers, c.KeyFile)
	if err != nil {
		return err
	}
	a := &podhost.Agent{
		Mounter: MounterWithKey(c.Data, c.Cluster.Servers, c.KeyFile), Log: c.Log, Authority: proxy.Authority, Roots: proxy.Roots,
		Disks: &disks.Manager{Dir: filepath.Join(attached.Dir, "workloads"), Host: attached, Log: c.Log},
	}
	a.Overlays = &overlays.Manager{Mounter: a.Mounter}
	if a.Overlays.Dir, err = overlayDir(c.Data); err != nil {
		return err
	}
	a.Overlays.Link, err = fuseclient.NewLink(fuseclient.LinkConfig{Servers: c.Cluster.Servers, Network: rpc.TCP{}, Key: c.Cluster.Key, Cache: 16 << 20, Log: c.Log})
	if err != nil {
		return err
	}
	defer a.Overlays.Link.Close()
	attached.Daemon.Launcher, a.Mounter.Daemon.Launcher = c.Launcher, c.Launcher
	if a.Machines, err = openMachines(ctx, c, settings, catalog, a.Mounter); err != nil {
		return err
	}
	l, err := net.Listen("tcp", c.Listen)
	if err == nil {
		l, err = rpc.ListenMutual(l, c.Cluster.Key, c.Cluster.Key.Public())
	}
	if err != nil {
		return err
	}
	c.Log.Info("node agent started", "address", c.Listen)
	return a.Serve(ctx, l)
}
