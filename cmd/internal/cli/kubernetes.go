//go:build linux

package cli

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/controlplane/node/kube"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
	"agentdrive/volumes/csi"
)

type nodeOptions struct {
	launcher, kubernetes             bool
	endpoint, node, register, listen string
	settings                         string
}

func kubernetesCommands(in *Input) []*Command {
	o := new(nodeOptions)
	launcher := Flag{
		Name: "launcher", To: boolVar(&o.launcher),
		Help: `have "agentdrive launcher" with the same --data start the mount daemons, so that they outlive this container`,
	}
	return []*Command{
		{
			Name: "csi", Run: o.runCSI, Daemon: true, Summary: "run the CSI driver",
			Help: "Serves the identity, controller and node services of the driver " +
				csi.Name + ". Mounts keep working while it restarts. The Helm chart runs it.",
			Flags: []Flag{
				{Name: "endpoint", To: stringVar(&o.endpoint), Value: "unix://PATH", Help: "socket to listen on"},
				{Name: "node", To: stringVar(&o.node), Value: "NAME", Help: "name of this node (default: the host name)"},
				{Name: "register", To: stringVar(&o.register), Value: "DIR", Help: "register with the kubelet whose plugins_registry directory this is"},
				{
					Name: "check-volumes", To: boolVar(&o.kubernetes), NoEnv: true,
					Help: "check the PersistentVolumes with the pod's service account before deleting or copying data",
				},
				launcher, in.dataFlag(), in.serversFlag(), in.keyFlag(), in.logLevelFlag(),
			},
			Examples: []Example{{Line: "agentdrive csi --endpoint unix:///run/csi.sock"}},
		},
		{
			Name: "node-agent", Run: o.runNodeAgent, Daemon: true, Summary: "mount drives and volumes into the workloads of a Kubernetes node",
			Help: "Needs the node's PID namespace. Mounts keep working while it restarts. The Helm chart runs it.",
			Flags: []Flag{
				{
					Name: "listen", To: addressVar(&o.listen), Value: "HOST:PORT", Default: ":7404",
					Help: "address for the control plane, which must prove the cluster key",
				},
				{Name: "settings", To: stringVar(&o.settings), Value: "DIR", NoEnv: true, Help: "directory of builds.json and kubernetes.json (default: --data)"},
				launcher, in.dataFlag(), in.serversFlag(), in.keyFlag(), in.logLevelFlag(),
			},
		},
		{Name: podInitName, Hidden: true, Run: runPodInit, Summary: "serve the API of the pod that this runs in"},
		{
			Name: "launcher", Run: runLauncher, Daemon: true, Summary: "start a node's mount daemons on behalf of other containers",
			Help:  "A container's processes end with it. This command gives the daemons of drives and volumes a container that is rarely restarted.",
			Flags: []Flag{in.dataFlag()},
		},
	}
}

// kubernetesSettings refuses the flags that only a single host would honor.
func (o *controlplaneOptions) kubernetesSettings(c plane.Config) (*kube.Settings, error) {
	switch {
	case o.kubernetes == "":
		return nil, nil
	case o.peerListen == "":
		return nil, usage("--kubernetes needs --peer-listen")
	case len(c.Pools) > 0:
		return nil, usage("--pools does not work with --kubernetes").WithHint("set workloads.pools in the chart")
	case c.GVisor || c.VM != nil || len(c.EgressAddresses) > 0:
		return nil, usage("--sandbox-runtime and --egress-addresses do not work with --kubernetes")
	}
	settings, err := kube.LoadSettings(o.kubernetes)
	return &settings, err
}

func (o *nodeOptions) runNodeAgent(ctx context.Context, a *App, in *Input) error {
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	c := roles.NodeAgent{Data: d, Listen: o.listen, Launcher: o.launcherOf(d.Run()), Settings: cmp.Or(o.settings, string(d))}
	if c.KeyFile, err = filepath.Abs(cmp.Or(in.key, d.KeyFile())); err != nil {
		return err
	}
	if c.Log, err = obs.NewLogger(a.Stderr, a.logFormat(), in.logLevel); err != nil {
		return err
	}
	if c.Cluster, err = catalogConfig(in); err != nil {
		return err
	}
	return a.NodeAgent(ctx, c)
}

const launcherSocket = "launcher.sock"

func (o *nodeOptions) launcherOf(dir string) string {
	if !o.launcher {
		return ""
	}
	return filepath.Join(dir, launcherSocket)
}

func runLauncher(ctx context.Context, _ *App, in *Input) error {
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	if err := d.Make(); err != nil {
		return err
	}
	lock, err := lockfile.Try(filepath.Join(d.Run(), "launcher.lock"))
	if err != nil {
		return err
	}
	defer lock.Close()
	return background.ServeLauncher(ctx, filepath.Join(d.Run(), launcherSocket))
}

func (o *nodeOptions) runCSI(ctx context.Context, a *App, in *Input) (err error) {
	socket, ok := strings.CutPrefix(o.endpoint, "unix:")
	if !ok || !filepath.IsAbs(socket) {
		return usage("--endpoint must name a Unix socket").WithHint("for example: --endpoint unix:///run/csi.sock")
	}
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	host, _ := os.Hostname()
	c := csi.Config{Node: cmp.Or(o.node, host), Dir: filepath.Join(string(d), "csi"), Launcher: o.launcherOf(d.Run()), Version: a.Version}
	c.Kubernetes = o.kubernetes
	if c.Log, err = obs.NewLogger(a.Stderr, a.logFormat(), in.logLevel); err != nil {
		return err
	}
	cfg, err := catalogConfig(in)
	if err != nil {
		return err
	}
	catalog, err := volumes.NewCatalog(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, catalog.Close()) }()
	if c.Meta, err = metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Meta.Close()) }()
	c.Meta.WatchMap(nil)
	if c.Volumes, err = volumeHost(in, catalog); err != nil {
		return err
	}
	c.Servers, c.Key, c.Volumes.Daemon.Launcher = cfg.Servers, cfg.Key, c.Launcher
	if err := os.MkdirAll(filepath.Dir(socket), 0o750); err != nil {
		return err
	}
	l, err := ctl.Socket(filepath.Clean(socket), 0o600)
	if err != nil {
		return err
	}
	if dir := o.register; dir != "" {
		stop, registerErr := csi.Register(dir, filepath.Clean(socket), c.Log)
		if registerErr != nil {
			return registerErr
		}
		defer func() { err = errors.Join(err, stop()) }()
	}
	c.Log.Info("CSI driver started", "endpoint", o.endpoint, "node", c.Node)
	return csi.Serve(ctx, l, c)
}
