// Package servertest runs a metadata server in tests of those who use one.
//
// This package is not a supported API.
package servertest

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/server"
	"agentdrive/replication/consensus"
)

// Serve runs the only metadata server of a new cluster until the test ends, and returns
// when the cluster has formed. It has one group of drives, and keeps one copy of each block.
func Serve(t testing.TB, network rpc.Network, addr string, cluster [16]byte, key *trust.Key) {
	t.Helper()
	listener, err := network.Listen(addr)
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	mux, err := rpc.NewMux(rpc.MuxConfig{
		Network: network, Key: key, Cluster: cluster, Server: 1, Advertise: addr, Log: log,
	}, listener)
	if err != nil {
		t.Fatal(err)
	}
	services := grpc.NewServer(rpc.ServerOptions()...)
	s, err := server.Open(server.Config{
		ID: 1, Cluster: cluster, Key: key, Dir: t.TempDir(), Addr: addr, Peers: []consensus.Peer{{ID: 1, Addr: addr}},
		Groups: 1, Policy: server.Policy{Copies: 1, Quorum: 1, MinCopies: 1},
		Network: network, Mux: mux, Version: "test", Log: log,
		Tuning: consensus.Tuning{SegmentSize: 1 << 20, MemTable: 4 << 20}, // quick to open
	}, services)
	if err != nil {
		t.Fatal(err)
	}
	go services.Serve(mux.GRPC())
	go mux.Serve()
	t.Cleanup(func() {
		closeErr := s.Close()
		services.Stop()
		if err := errors.Join(closeErr, mux.Close()); err != nil {
			t.Error(err)
		}
	})
	awaitClusterIncarnation(t, metaclient.Config{Servers: []string{addr}, Network: network, Key: key})
}

func awaitClusterIncarnation(t testing.TB, cfg metaclient.Config) {
	t.Helper()
	client, err := metaclient.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for m := new(meta.MapReply); m.ClusterVersion < meta.MaxClusterVersion; time.Sleep(10 * time.Millisecond) {
		if err := client.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, m); err != nil {
			t.Fatal(err)
		}
	}
}
