// Package servertest runs chunk servers in tests of those who use them.
//
// This package is not a supported API.
package servertest

import (
	"errors"
	"log/slog"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/server"
	"agentdrive/internal/rpc"
)

// Serve puts a store on the network until the test ends, and returns its address.
func Serve(t testing.TB, network rpc.Network, addr string, store chunk.Store, cfg server.Config) string {
	t.Helper()
	lis, err := network.Listen(addr)
	if err != nil {
		t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: network, Cluster: cfg.Cluster, Log: slog.New(slog.DiscardHandler)}, lis)
	if err != nil {
		t.Fatal(err)
	}
	srv, err := server.New(store, cfg)
	if err != nil {
		t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv.Register(gs)
	ended := make(chan error, 3)
	go func() { ended <- rpc.Serve(gs, mux.GRPC()) }()
	go func() { ended <- srv.ServeData(mux.Data()) }()
	go func() { ended <- mux.Serve() }()
	t.Cleanup(func() {
		gs.Stop()
		if err := errors.Join(srv.Close(), mux.Close(), <-ended, <-ended, <-ended); err != nil {
			t.Error(err)
		}
	})
	return lis.Addr().String()
}
