//go:build linux

package cli

import (
	"context"
	"crypto/ed25519"

	"agentdrive/cmd/internal/roles"
	"agentdrive/metaserver/capability"
)

type proxyOptions struct {
	listen, metrics string
	maxConnections  int
}

func proxyCommand(in *Input) *Command {
	o := new(proxyOptions)
	return &Command{
		Name: "proxy", Run: o.runProxy, Daemon: true, Summary: "let virtual machines reach the cluster through one address",
		Help: `Runs until SIGTERM. A guest mounts with --proxy and a token. The proxy connects it to the
cluster's current servers and to nothing else. Traffic is encrypted between the guest and each server, which
checks the token; the proxy cannot read it and adds no rights.

The proxy needs the cluster key, or any token of the cluster, only to recognize the servers. It keeps no state:
mounts reconnect after a restart. Access to a Unix socket is limited to the proxy's user and group.`,
		Flags: []Flag{
			{Name: "listen", To: stringVar(&o.listen), Value: "ADDRESS", Help: "HOST:PORT, unix:PATH or vsock:PORT"},
			in.dataFlag(), in.serversFlag(), in.keyFlag(), in.tokenFileFlag(),
			{Name: "max-connections", To: intVar(&o.maxConnections), Value: "N", Default: "16384", Help: "connections to serve at once; further ones wait"},
			{Name: "metrics", To: addressVar(&o.metrics), Value: "HOST:PORT", NoEnv: true, Help: "serve Prometheus metrics at this address"},
			in.logLevelFlag(),
		},
		Examples: []Example{
			{"agentdrive proxy --listen vsock:7000", "for the guests of this host"},
			{"agentdrive mount demo /mnt/demo --proxy vsock:2:7000 --token-file demo.token", "in a guest"},
		},
	}
}

func (o *proxyOptions) runProxy(ctx context.Context, a *App, in *Input) (err error) {
	c := roles.ProxyConfig{
		Listen: o.listen, MaxConnections: o.maxConnections, Metrics: o.metrics,
		Log: a.Stderr, LogLevel: in.logLevel, LogFormat: a.logFormat(),
	}
	if c.Listen == "" {
		return usage("a proxy needs --listen").WithHint("for example --listen vsock:7000, unix:/run/agentdrive.sock or 10.0.0.1:7000")
	}
	if c.MaxConnections == 0 {
		return usage("--max-connections must be at least 1")
	}
	if c.Servers, err = servers(in); err != nil {
		return err
	}
	if c.Cluster, err = clusterIdentity(in); err != nil {
		return err
	}
	return a.Proxy(ctx, c)
}

func clusterIdentity(in *Input) (ed25519.PublicKey, error) {
	token, err := readToken(in)
	if err != nil {
		return nil, err
	}
	if token != "" {
		_, identity, err := capability.Parse(token)
		return identity, err
	}
	key, err := clusterKey(in)
	if err != nil {
		return nil, err
	}
	if key == nil {
		return nil, usage("--servers needs --key or --token-file")
	}
	return key.Public(), nil
}
