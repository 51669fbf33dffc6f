// Package roles runs the servers and mounts of this program: it constructs
// each from its parts, waits, and takes it down in the reverse order.
package roles

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/engine"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/datadir"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/pace"
	"agentdrive/internal/procs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	metaserver "agentdrive/metaserver/server"
	"agentdrive/replication/consensus"
)

// Runner runs servers. Version is shown by status.
type Runner struct {
	Version string
	// Guest is the first process of sandboxes, compressed with gzip. If it is empty, they run this program.
	Guest string
}

// Run is a cluster.RunFunc. The server reaches its files through a datadir.Pin, and
// stops when the path of its directory leads elsewhere.
func (r Runner) Run(ctx context.Context, c cluster.ServerConfig) error {
	if err := os.MkdirAll(c.Data, 0o755); err != nil {
		return errs.E("server.run", errs.IO, c.Data, err)
	}
	pin, err := datadir.NewPin(c.Data)
	if err != nil {
		return err
	}
	defer pin.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	lost := make(chan error, 1)
	go pin.Watch(ctx, func(err error) { lost <- err; stop() })
	c.Data, c.Log = pin.Stable, pin.Log(cmp.Or[io.Writer](c.Log, os.Stderr))
	err = pin.Explain(r.run(ctx, c))
	select {
	case err = <-lost:
	default:
	}
	return err
}

func (r Runner) run(ctx context.Context, c cluster.ServerConfig) error {
	log, err := logger(c.Log, c.LogFormat, c.LogLevel)
	if err != nil {
		return err
	}
	log = log.With("role", c.Role, "id", c.ID)
	ctx, cancel := context.WithCancel(ctx)
	var keyCopy sync.WaitGroup
	defer keyCopy.Wait()
	defer cancel()
	keyCopy.Go(func() { cluster.KeepKeyCopy(ctx, c) })
	switch c.Role {
	case cluster.Metaserver:
		return r.selfHealingMetaserver(ctx, c, log)
	case cluster.Chunkserver:
		return r.chunkserver(ctx, c, log)
	}
	return errs.E("server.run", errs.Usage, "unknown role "+c.Role, nil)
}

// registry makes the metrics of a server.
func (r Runner) registry(role string) *obs.Registry {
	reg := obs.NewRegistry()
	reg.RegisterProcess(role, r.Version)
	return reg
}

func logger(w io.Writer, format, level string) (*slog.Logger, error) {
	if w == nil {
		w = os.Stderr
	}
	return obs.NewLogger(w, cmp.Or(format, "text"), cmp.Or(level, "info"))
}

// policy is the default policy for a number of copies.
func policy(copies int) metaserver.Policy {
	if copies == 1 {
		return metaserver.Policy{Copies: 1, Quorum: 1, MinCopies: 1}
	}
	return metaserver.Policy{Copies: copies, Quorum: copies/2 + 1, MinCopies: min(copies, 2)}
}

func (r Runner) metaserver(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) (err error) {
	procs.AddSpare()
	joinState, err := claimMetaDir(ctx, &c, log)
	if err != nil {
		return err
	}
	key, err := cluster.ServerKey(c)
	if err != nil {
		return err
	}
	host, err := os.Hostname()
	if err != nil {
		return errs.E("server.start", errs.IO, "host name", err)
	}
	network := rpc.TCP{}
	ln, err := network.Listen(c.Listen)
	if err != nil {
		return err
	}
	addr := c.Address()
	var peers []consensus.Peer
	for _, p := range c.Peers {
		if p.ID == 0 {
			continue // only an address to join through
		}
		peers = append(peers, consensus.Peer{ID: p.ID, Addr: p.Address})
		if p.ID == c.ID {
			addr = p.Address
		}
	}
	reg := r.registry(c.Role)
	pace.Background.Register(reg)
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: network, Key: key, Cluster: c.Cluster, Server: c.ID, Advertise: addr, Log: log}, ln)
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	gs, recoveries := grpc.NewServer(rpc.ServerOptions()...), make(chan *meta.RecoverCall, 1)
	srv, err := metaserver.Open(metaserver.Config{
		ID: c.ID, Cluster: c.Cluster, Key: key, Dir: c.Data, Addr: addr, Peers: peers, Join: joinState, Groups: uint32(max(c.Groups, 1)),
		Policy: policy(c.Copies), Network: network, Mux: mux, Version: r.Version, Log: log, Metrics: reg,
		Zone: c.Zone, Rack: c.Rack, Host: host, Recoveries: recoveries, AwaitChunkServers: true,
	}, gs)
	if err != nil {
		return errors.Join(err, mux.Close())
	}
	served := make(chan error, 3)
	go func() { served <- gs.Serve(mux.GRPC()) }()
	go func() { served <- mux.Serve() }()
	stopMetrics := serveMetrics(reg, mux.HTTP(), log)
	defer stopMetrics()
	log.Info("metadata server started", "address", addr)
	var joining sync.WaitGroup
	joinCtx, stopJoining := context.WithCancel(ctx)
	joining.Go(func() {
		var err error
		if joinState == metaserver.Joining {
			err = joinGroups(joinCtx, &c, key, log)
		} else {
			err = checkNotDropped(joinCtx, &c, key)
		}
		if err != nil && joinCtx.Err() == nil {
			served <- err
		}
	})
	var recovery *meta.RecoverCall
	select {
	case recovery = <-recoveries:
	case <-ctx.Done():
		srv.Resign(context.WithoutCancel(ctx))
	case <-srv.Failed():
		err = srv.Err()
	case err = <-served:
	}
	stopJoining()
	joining.Wait()
	err = errors.Join(err, srv.Close())
	gs.Stop()
	err = errors.Join(err, mux.Close())
	log.Info("metadata server stopped", "err", err)
	if err == nil && recovery != nil {
		return applyRecovery(&c, recovery, log)
	}
	return err
}

// chunkReserve is the space that a chunk server leaves free: 5 % up to 1 GiB, and
// more on a small disk, where it would take what a metadata server beside it needs.
func chunkReserve(dir string) int64 {
	u, err := disk.OS{}.Usage(dir)
	if err != nil {
		return 0 // the engine's default; it reports the error
	}
	return max(min(1<<30, u.Total/20), min(192<<20, u.Total/6))
}

func (r Runner) chunkserver(ctx context.Context, c cluster.ServerConfig, log *slog.Logger) (err error) {
	key, err := cluster.ServerKey(c)
	if err != nil {
		return err
	}
	network := rpc.TCP{}
	memory := peerMemory(&c, key)
	servers := memory.Await(ctx, log)
	mc, err := metaclient.New(metaclient.Config{Servers: servers, Network: network, Key: key})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mc.Close()) }()
	if err := claim(&c, func() ([16]byte, error) {
		defer obs.Waiting(log.With("servers", servers), "the metadata servers")()
		return askCluster(ctx, mc)
	}); err != nil {
		return err
	}
	ln, err := network.Listen(c.Listen)
	if err != nil {
		return err
	}
	reg := r.registry(c.Role)
	pace.Background.Register(reg)
	procs.AddSpare()
	procs.PollLess()
	fs, watchdog := disk.Observed(disk.OS{}, diskObserver(reg)), new(disk.Watchdog)
	store, err := engine.Open(engine.Config{
		FS: fs, Watchdog: watchdog, Reserve: chunkReserve(c.Data), Dir: c.Data, Cluster: c.Cluster, Server: chunk.ServerID(c.ID), Log: log,
	})
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	withLogs, err := engine.OpenLogs(store)
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	defer func() { err = errors.Join(err, withLogs.CloseLogs()) }()
	initial, err := store.Status(ctx) // before anybody can write
	startedEmpty := err == nil && initial.Blocks == 0
	registerStore(reg, store, watchdog)
	listeners := []net.Listener{ln}
	if local, err := network.ListenLocal(ln.Addr().String()); err != nil {
		log.Warn("cannot listen on a Unix socket; local mounts will use TCP", "err", err)
	} else if local != nil {
		listeners = append(listeners, local)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: network, Key: key, Cluster: c.Cluster, Server: c.ID, Log: log}, listeners...)
	if err != nil {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
		return err
	}
	member := &chunkMember{config: c, mc: mc, memory: memory, store: store, log: log, startedEmpty: startedEmpty}
	srv, err := chunkserver.New(withLogs, chunkserver.Config{
		ID: chunk.ServerID(c.ID), Cluster: c.Cluster, Key: key, Locate: locator(mc), Dial: rpc.Secured{Network: network, Server: key.Public()}.Dial,
		Transferred: newDriveTraffic(reg).add, Dir: c.Data, Version: r.Version, Log: log, Listed: lister(mc, chunk.ServerID(c.ID)),
		Residence: residenceFinder(mc), SourceRefused: countRefusals(reg), Joined: member.joined.Load,
	})
	if err != nil {
		return errors.Join(err, mux.Close())
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv.Register(gs)
	relay := newRelay(chunk.ServerID(c.ID), key, mc, log)
	served := make(chan error, 4)
	go func() { served <- relay.Serve(mux.Relay()) }()
	go func() { served <- gs.Serve(mux.GRPC()) }()
	go func() { served <- srv.ServeData(mux.Data()) }()
	go func() { served <- mux.Serve() }()
	stopMetrics := serveMetrics(reg, mux.HTTP(), log)
	defer stopMetrics()
	log.Info("chunk server started", "address", c.Address())
	if cluster.Wildcard(c.Address()) {
		log.Warn("other hosts cannot dial a wildcard address; set --advertise", "address", c.Address())
	}

	member.server = srv
	joined := make(chan error, 1)
	jctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	background.Go(func() { joined <- member.run(jctx) })
	background.Go(func() { watchdog.Run(jctx, c.Data, log) })
	background.Go(func() { scrub(jctx, store, reg, log) })
	select {
	case <-ctx.Done():
	case err = <-served:
	case err = <-joined:
	}
	cancel()
	background.Wait()
	gs.Stop()
	relay.Close()
	err = errors.Join(err, srv.Close(), mux.Close())
	log.Info("chunk server stopped", "err", err)
	return err
}
