//go:build linux

package servercmd

import (
	"context"
	"crypto/ed25519"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
	"agentdrive/metaserver/capability"
)

type proxyOptions struct {
	listen, metrics string
	maxConnections  int
}

func proxyCommand(in *cli.Input) *cli.Command {
	o := new(proxyOptions)
	return &cli.Command{
		Name: "proxy", Run: o.runProxy, Daemon: true, Summary: "let virtual machines reach the cluster through one address",
		Help: `Runs until SIGTERM. A guest mounts with --proxy and a token. The proxy connects it to the
cluster's current servers and to nothing else. Traffic is encrypted between the guest and each server, which
checks the token; the proxy cannot read it and adds no rights.

The proxy needs the cluster key, or any token of the cluster, only to recognize the servers. It keeps no sessions:
mounts reconnect after a restart. Access to a Unix socket is limited to the proxy's user and group.`,
		Flags: []cli.Flag{
			{Name: "listen", To: cli.StringVar(&o.listen), Value: "ADDRESS", Help: "HOST:PORT, unix:PATH or vsock:PORT"},
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TokenFileFlag(),
			{Name: "max-connections", To: cli.IntVar(&o.maxConnections), Value: "N", Default: "16384", Help: "connections to serve at once; further ones wait"},
			{Name: "metrics", To: cli.AddressVar(&o.metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			in.LogLevelFlag(),
		},
		Examples: []cli.Example{
			{Line: "agentdrive proxy --listen vsock:7000", Does: "for the guests of this host"},
			{Line: "agentdrive mount demo /mnt/demo --proxy vsock:2:7000 --token-file demo.token", Does: "in a guest"},
		},
	}
}

func (o *proxyOptions) runProxy(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	c := roles.ProxyConfig{
		Listen: o.listen, MaxConnections: o.maxConnections, Metrics: o.metrics,
		Log: a.Stderr, LogLevel: in.LogLevel, LogFormat: a.LogFormat(),
	}
	if c.Listen == "" {
		return cli.Usage("a proxy needs --listen").WithHint("for example --listen vsock:7000, unix:/run/agentdrive.sock or 10.0.0.1:7000")
	}
	if c.MaxConnections == 0 {
		return cli.Usage("--max-connections must be at least 1")
	}
	if c.Servers, err = cli.AwaitServers(ctx, in); err != nil {
		return err
	}
	if c.Cluster, err = clusterIdentity(in); err != nil {
		return err
	}
	return a.Proxy(ctx, c)
}

func clusterIdentity(in *cli.Input) (ed25519.PublicKey, error) {
	token, err := cli.ReadToken(in)
	if err != nil {
		return nil, err
	}
	if token != "" {
		_, identity, err := capability.Parse(token)
		return identity, err
	}
	key, err := cli.ClusterKey(in)
	if err != nil {
		return nil, err
	}
	if key == nil {
		return nil, cli.Usage("--servers needs --key or --token-file")
	}
	return key.Public(), nil
}
