package posix

import (
	"context"
	"encoding/hex"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	metatest "agentdrive/metaserver/servertest"
)

var clusterID = [16]byte{1, 2, 3}

const (
	metaAddr  = "meta:1"
	chunkAddr = "chunk:1"
)

// newCluster starts a metadata server and a chunk server in this process, on
// a network in memory, with one drive; it gives a session with the drive.
func newCluster(t *testing.T) *fuseclient.Client {
	net := memnet.New()
	metatest.Serve(t, net.Host("meta"), metaAddr, clusterID, testKey)
	startChunks(t, net)
	mc, err := metaclient.New(metaclient.Config{Servers: []string{metaAddr}, Network: net.Host("admin"), Key: testKey})
	if err != nil {
		t.Fatal(err)
	}
	defer mc.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	join := &meta.RegisterCall{
		Cluster: hex.EncodeToString(clusterID[:]),
		Server:  meta.ServerInfo{ID: 1, Address: chunkAddr, Host: "chunk"},
	}
	if err := mc.Leader(ctx, 0, meta.CallRegister, join, new(meta.MapReply)); err != nil {
		t.Fatal(err)
	}
	if err := mc.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: "demo"}, new(meta.DriveInfo)); err != nil {
		t.Fatal(err)
	}
	return openSession(t, fuseclient.Config{Servers: []string{metaAddr}, Network: net.Host("client"), Key: testKey, Drive: "demo"})
}

var testKey = trust.New()

func startChunks(t *testing.T, net *memnet.Net) {
	servertest.Serve(t, net.Host("chunk"), chunkAddr, memstore.New(clusterID), chunkserver.Config{Cluster: clusterID, Key: testKey})
}
