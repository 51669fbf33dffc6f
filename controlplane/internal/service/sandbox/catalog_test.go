package sandbox

import (
	"encoding/hex"
	"log/slog"
	"testing"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newCatalog returns the catalog of a cluster that ends with t.
func newCatalog(t *testing.T) *volumes.Catalog {
	network, key, cluster, servers := memnet.New(), trust.New(), [16]byte{1}, []string{"meta:1"}
	servertest.Serve(t, network.Host("meta"), servers[0], cluster, key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(cluster), chunkserver.Config{Cluster: cluster, Key: key})
	client, err := metaclient.New(metaclient.Config{Servers: servers, Network: network.Host("test"), Key: key})
	must(t, err)
	defer client.Close()
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(cluster[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	must(t, client.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: servers, Network: network.Host("test"), Key: key, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { catalog.Close() })
	return catalog
}
