package roles

import (
	"context"

	"golang.org/x/net/netutil"

	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
)

// Proxy runs a proxy until ctx ends.
func (r Runner) Proxy(ctx context.Context, c ProxyConfig) error {
	log, err := logger(c.Log, c.LogFormat, c.LogLevel)
	if err != nil {
		return err
	}
	mc, err := metaclient.New(metaclient.Config{Servers: c.Servers, Network: rpc.TCP{}, Server: c.Cluster})
	if err != nil {
		return err
	}
	defer mc.Close()
	reg := r.registry("proxy")
	if c.Metrics != "" {
		l, err := listenMetrics(c.Metrics)
		if err != nil {
			return err
		}
		defer serveMetrics(reg, l, log)()
	}
	l, err := proxy.Listen(c.Listen)
	if err != nil {
		return err
	}
	log.Info("proxy started", "address", l.Addr().String())
	s := &proxy.Server{Network: rpc.TCP{}, Map: mc.Map, Log: log, Metrics: reg}
	return s.Serve(ctx, netutil.LimitListener(l, c.MaxConnections))
}
