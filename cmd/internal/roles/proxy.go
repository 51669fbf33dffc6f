package roles

import (
	"context"
	"time"

	"golang.org/x/net/netutil"

	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
)

// reachTimeout is how long a new mount waits for its proxy, and for a chunk server.
const reachTimeout = 10 * time.Second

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

// connectVia returns the network and the metadata servers of a client. If via names
// a proxy, both come from there.
func connectVia(ctx context.Context, servers []string, via string) (rpc.Network, []string, error) {
	if via == "" {
		return rpc.TCP{}, servers, nil
	}
	network, err := proxy.NewNetwork(via)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	var failure error
	for {
		if servers, err = network.Servers(ctx); !retryable(err) {
			return network, servers, err
		}
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if retry.Sleep(ctx, pollPause) != nil {
			return nil, nil, errs.E("", errs.Unavailable, "", failure).WithHint("check that `agentdrive proxy` runs at that address, and see its log")
		}
	}
}
