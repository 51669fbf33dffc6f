package kernel_test

import (
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunktest"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/kernel/recordstest"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/server"
	"agentdrive/replication/consensus"
)

// metaserver runs a metadata server of a cluster of one in this process, on a
// data directory, until stop.
func metaserver(t *testing.T, net *memnet.Net, dir string) (stop func()) {
	t.Helper()
	const addr = "m1:1"
	cluster, host, log := [16]byte{7}, net.Host("m1"), slog.New(slog.DiscardHandler)
	ln, err := host.Listen(addr)
	if err != nil {
		t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: host, Key: chunktest.Key, Cluster: cluster, Server: 1, Advertise: addr, Log: log}, ln)
	if err != nil {
		t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv, err := server.Open(server.Config{
		ID: 1, Cluster: cluster, Key: chunktest.Key, Dir: dir, Addr: addr, Peers: []consensus.Peer{{ID: 1, Addr: addr}}, Network: host, Mux: mux, Log: log,
		Tuning: consensus.Tuning{SegmentSize: 1 << 20, MemTable: 4 << 20}, // quick to open
	}, gs)
	if err != nil {
		t.Fatal(err)
	}
	go gs.Serve(mux.GRPC())
	go mux.Serve()
	return func() {
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
		gs.Stop()
		if err := mux.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestCluster(t *testing.T) {
	net, dir := memnet.New(), t.TempDir()
	stop := metaserver(t, net, dir)
	client, err := metaclient.New(metaclient.Config{Servers: []string{"m1:1"}, Network: net.Host("c"), Key: chunktest.Key})
	if err != nil {
		t.Fatal(err)
	}
	records := kernel.NewCluster(client)
	recordstest.Run(t, records)

	// What was answered is there after a restart, and watches go on.
	c := kernel.NewCollection[spec, status](records, "box")
	create(t, c, "kept", nil)
	found := make(chan error, 1)
	go func() {
		_, err := c.Wait(t.Context(), "w", "kept", func(r *box) bool { return r.Spec.Size == 3 })
		found <- err
	}()
	stop()
	defer metaserver(t, net, dir)()
	defer client.Close()
	if _, err := c.Update(t.Context(), "w", "kept", func(r *box) error { r.Spec.Size = 3; return nil }); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-found:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("the watch did not survive the restart")
	}
}
