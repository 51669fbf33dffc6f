//go:build linux

package servercmd

import (
	"cmp"
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/planeflags"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/controlplane/node/kube"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
)

// kubernetesSettings refuses the flags that only a single host would honor.
func (o *controlplaneOptions) kubernetesSettings(c plane.Config) (*kube.Settings, error) {
	switch {
	case o.kubernetes == "":
		return nil, nil
	case o.peerListen == "":
		return nil, cli.Usage("--kubernetes needs --peer-listen")
	case len(c.Pools) > 0:
		return nil, cli.Usage("--pools does not work with --kubernetes").WithHint("set workloads.pools in the chart")
	case c.GVisor || c.VM != nil || len(c.EgressAddresses) > 0:
		return nil, cli.Usage("--sandbox-runtime and --egress-addresses do not work with --kubernetes")
	}
	settings, err := kube.LoadSettings(o.kubernetes)
	return &settings, err
}

type controlplaneOptions struct {
	planeflags.Options
	peerListen, kubernetes                   string
	takeOver                                 bool
	apiFD, gatewayFD, apiTLSFD, gatewayTLSFD int
}

func (o *controlplaneOptions) runControlplane(ctx context.Context, a *cli.App, in *cli.Input) error {
	cluster.WatchParent(in.ParentFD, func() { os.Exit(abandonedExit) })
	config, err := o.Config(in)
	if err != nil {
		return err
	}
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	list, err := cli.AwaitServers(ctx, in)
	if err != nil {
		return err
	}
	c := roles.ControlPlane{Data: d, Dir: plane.In(d), Servers: list, LogLevel: in.LogLevel, LogFormat: a.LogFormat(), Log: a.Stderr}
	c.KeyFile = cmp.Or(in.Key, d.KeyFile())
	if c.Key, err = cli.ClusterKey(in); err != nil {
		return err
	}
	if c.API, err = inherit("api", o.API, o.apiFD); err != nil {
		return err
	}
	if c.Gateway, err = inherit("gateway", o.Gateway, o.gatewayFD); err != nil {
		c.API.Close()
		return err
	}
	if o.APITLS != "" { // and so is gatewayTLS
		if c.APITLS, err = inherit("api-tls", o.APITLS, o.apiTLSFD); err != nil {
			return err
		}
		if c.GatewayTLS, err = inherit("gateway-tls", o.GatewayTLS, o.gatewayTLSFD); err != nil {
			return err
		}
	}
	if addr := o.peerListen; cluster.Wildcard(addr) {
		return cli.Usage("--peer-listen is %s, but must be an address that other replicas can dial", addr)
	} else if addr != "" {
		if c.Peer, err = planeflags.ListenOn("peer-listen", addr); err != nil {
			return err
		}
	}
	if c.Kubernetes, err = o.kubernetesSettings(config); err != nil {
		return err
	}
	c.TakeOver = o.takeOver || in.ParentFD != 0 // `up` owns its cluster
	// What it starts must not keep its descriptors: they are locks and ports.
	if err := background.SealDescriptors(); err != nil {
		return err
	}
	c.Config = config
	c.Config.API, c.Config.Gateway = planeflags.Reachable(c.API.Addr().String()), planeflags.Reachable(c.Gateway.Addr().String())
	if in.ParentFD == 0 { // otherwise `up` has written it
		c.Config.Servers = in.Servers
		if c.Config.KeyFile, err = filepath.Abs(c.KeyFile); err != nil {
			return err
		}
		if err := c.Dir.Store(c.Config); err != nil {
			return err
		}
	}
	return runPinned(ctx, a, c)
}

// runPinned ends this process as soon as the path of its directory leads elsewhere. Unlike the storage servers, the control
// plane shares its paths with runc and the daemons, so it cannot use stable ones throughout, and an orderly stop would write there.
func runPinned(ctx context.Context, a *cli.App, c roles.ControlPlane) error {
	if err := os.MkdirAll(string(c.Dir), 0o700); err != nil {
		return errs.E("controlplane", errs.IO, "", err)
	}
	pin, err := datadir.NewPin(string(c.Dir))
	if err != nil {
		return err
	}
	defer pin.Close()
	exit := func(err error) {
		cli.PrintError(a.Stderr, err, a.JSON)
		os.Exit(cli.ExitFailed)
	}
	watching, stopWatching := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWatching()
	go pin.Watch(watching, exit)
	running, stop := context.WithCancel(watching)
	defer context.AfterFunc(ctx, func() {
		if err := pin.Check(); err != nil { // `up` may have noticed it first
			exit(err)
		}
		stop()
	})()
	c.StableDir, c.Log = pin.Stable, pin.Log(c.Log)
	return pin.Explain(a.Deps.ControlPlane(running, c))
}

// inherit takes over a listener of the supervisor, or opens one.
func inherit(flag, addr string, fd int) (net.Listener, error) {
	if fd == 0 {
		return planeflags.ListenOn(flag, addr)
	}
	f := os.NewFile(uintptr(fd), flag)
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, errs.E("controlplane", errs.IO, "--"+flag+"-fd", err)
	}
	return l, nil
}

func controlplaneCommand(in *cli.Input) *cli.Command {
	o := new(controlplaneOptions)
	return &cli.Command{
		Name: "controlplane", Run: o.runControlplane, Daemon: true, NewData: true, Summary: "run the control plane and this host's sandbox agent",
		Help: `"agentdrive up" starts this automatically. In a multi-host cluster, run it on the sandbox host
and pass the metadata servers as --servers. Its state is stored in the cluster, and sandboxes and mounts keep
running while it restarts.

The first control plane of a cluster becomes its leader and runs all sandboxes. Further ones forward their
requests to the leader's --peer-listen address, but call models themselves. On Kubernetes they also reach
workloads themselves.`,
		Flags: slices.Concat([]cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag()}, o.APIFlags(), []cli.Flag{
			in.LogLevelFlag(), in.ParentFlag(),
			{
				Name: "peer-listen", To: cli.AddressVar(&o.peerListen), Value: "HOST:PORT",
				Help: "address at which other replicas reach this one, over TLS with the cluster key",
			},
			{
				Name: "kubernetes", To: cli.StringVar(&o.kubernetes), Value: "FILE",
				Help: "run workloads as pods, with the settings that the Helm chart writes; any replica can then become the leader",
			},
			{
				Name: "take-over", To: cli.BoolVar(&o.takeOver), NoEnv: true,
				Help: "become the leader and start all sandboxes again here; for when the leader's host is gone for good",
			},
			{Name: "api-fd", To: cli.IntVar(&o.apiFD), Value: "FD", Hidden: true},
			{Name: "gateway-fd", To: cli.IntVar(&o.gatewayFD), Value: "FD", Hidden: true},
			{Name: "api-tls-fd", To: cli.IntVar(&o.apiTLSFD), Value: "FD", Hidden: true},
			{Name: "gateway-tls-fd", To: cli.IntVar(&o.gatewayTLSFD), Value: "FD", Hidden: true},
		}, o.EdgeFlags()),
		Examples: []cli.Example{{Line: "agentdrive controlplane --servers ms1:7001,ms2:7001,ms3:7001 --data /srv/ad"}},
	}
}
