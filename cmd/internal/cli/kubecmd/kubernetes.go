//go:build linux

// Package kubecmd has the commands that the Helm chart runs on nodes and in pods.
package kubecmd

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/cmd/internal/roles"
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

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(nodeOptions)
	launcher := cli.Flag{
		Name: "launcher", To: cli.BoolVar(&o.launcher),
		Help: `have "agentdrive launcher" with the same --data start the mount daemons, so that they outlive this container`,
	}
	return []*cli.Command{
		{
			Name: "csi", Run: o.runCSI, Daemon: true, NewData: true, Summary: "run the CSI driver",
			Help: "Serves the identity, controller and node services of the driver " +
				csi.Name + ". Mounts keep working while it restarts. The Helm chart runs it.",
			Flags: []cli.Flag{
				{Name: "endpoint", To: cli.StringVar(&o.endpoint), Value: "unix://PATH", Help: "socket to listen on"},
				{Name: "node", To: cli.StringVar(&o.node), Value: "NAME", Help: "name of this node (default: the host name)"},
				{Name: "register", To: cli.StringVar(&o.register), Value: "DIR", Help: "register with the kubelet whose plugins_registry directory this is"},
				{
					Name: "check-volumes", To: cli.BoolVar(&o.kubernetes), NoEnv: true,
					Help: "check the PersistentVolumes with the pod's service account before deleting or copying data",
				},
				launcher, in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.LogLevelFlag(),
			},
			Examples: []cli.Example{{Line: "agentdrive csi --endpoint unix:///run/csi.sock"}},
		},
		{
			Name: "node-agent", Run: o.runNodeAgent, Daemon: true, NewData: true, Summary: "mount drives and volumes into the workloads of a Kubernetes node",
			Help: "Needs the node's PID namespace. Mounts keep working while it restarts. The Helm chart runs it.",
			Flags: []cli.Flag{
				{
					Name: "listen", To: cli.AddressVar(&o.listen), Value: "HOST:PORT", Default: ":7404",
					Help: "address for the control plane, which must prove the cluster key",
				},
				{Name: "settings", To: cli.StringVar(&o.settings), Value: "DIR", NoEnv: true, Help: "directory of builds.json and kubernetes.json (default: --data)"},
				launcher, in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.LogLevelFlag(),
			},
		},
		{Name: PodInitName, Hidden: true, Run: RunPodInit, Summary: "serve the API of the pod that this runs in"},
		{
			Name: "launcher", Run: runLauncher, Daemon: true, NewData: true, Summary: "start a node's mount daemons on behalf of other containers",
			Help:  "A container's processes end with it. This command gives the daemons of drives and volumes a container that is rarely restarted.",
			Flags: []cli.Flag{in.DataFlag()},
		},
	}
}

func (o *nodeOptions) runNodeAgent(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	c := roles.NodeAgent{Data: d, Listen: o.listen, Launcher: o.launcherOf(d.Run()), Settings: cmp.Or(o.settings, string(d))}
	if c.KeyFile, err = filepath.Abs(cmp.Or(in.Key, d.KeyFile())); err != nil {
		return err
	}
	if c.Log, err = obs.NewLogger(a.Stderr, a.LogFormat(), in.LogLevel); err != nil {
		return err
	}
	if c.Cluster, err = catalog.Config(in); err != nil {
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

func runLauncher(ctx context.Context, _ *cli.App, in *cli.Input) error {
	d, err := cli.DataDir(in)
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

func (o *nodeOptions) runCSI(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	socket, ok := strings.CutPrefix(o.endpoint, "unix:")
	if !ok || !filepath.IsAbs(socket) {
		return cli.Usage("--endpoint must name a Unix socket").WithHint("for example: --endpoint unix:///run/csi.sock")
	}
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	host, _ := os.Hostname()
	c := csi.Config{Node: cmp.Or(o.node, host), Dir: filepath.Join(string(d), "csi"), Launcher: o.launcherOf(d.Run()), Version: a.Version}
	c.Kubernetes = o.kubernetes
	if c.Log, err = obs.NewLogger(a.Stderr, a.LogFormat(), in.LogLevel); err != nil {
		return err
	}
	cfg, err := catalog.Config(in)
	if err != nil {
		return err
	}
	volumeCatalog, err := volumes.NewCatalog(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, volumeCatalog.Close()) }()
	if c.Meta, err = metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Meta.Close()) }()
	c.Meta.WatchMap(nil)
	if c.Volumes, err = catalog.Host(in, volumeCatalog); err != nil {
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
