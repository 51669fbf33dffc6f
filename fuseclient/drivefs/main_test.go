package drivefs_test

import (
	"context"
	"encoding/hex"
	"io"
	"log"
	"os"
	"slices"
	"testing"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// TestMain gives the examples a drive. The other tests of this package are in bench/tests/clients.
func TestMain(m *testing.M) {
	t := new(mainTest)
	defer t.cleanUp()
	serveDrive(t)
	m.Run()
}

// serveDrive starts a cluster with one drive, and sets the variables SERVERS and TOKEN.
func serveDrive(t testing.TB) {
	network, id, key := rpc.TCP{}, [16]byte{1}, trust.New()
	metaAddr := "unix:" + t.TempDir() + "/meta"
	servertest.Serve(t, network, metaAddr, id, key)
	chunkAddr := chunktest.Serve(t, network, "127.0.0.1:0", memstore.New(id), chunkserver.Config{Cluster: id, Key: key})
	admin, err := metaclient.New(metaclient.Config{Servers: []string{metaAddr}, Network: network, Key: key})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: chunkAddr, Host: "chunk"}}
	if err := admin.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)); err != nil {
		t.Fatal(err)
	}
	var drive meta.DriveInfo
	if err := admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "demo"}, &drive); err != nil {
		t.Fatal(err)
	}
	token, err := capability.Sign(key, capability.Claims{Drive: drive.ID, Group: drive.Group, Mode: meta.ReadWrite})
	if err != nil {
		t.Fatal(err)
	}
	os.Setenv("SERVERS", metaAddr)
	os.Setenv("TOKEN", token)
}

// mainTest has the methods of testing.TB that the test servers use, because examples have no test of their own.
type mainTest struct {
	testing.TB
	cleanups []func()
}

func (*mainTest) Helper()                  {}
func (*mainTest) Context() context.Context { return context.Background() }
func (*mainTest) Output() io.Writer        { return os.Stderr }
func (*mainTest) Error(args ...any)        { log.Panic(args...) }
func (*mainTest) Fatal(args ...any)        { log.Panic(args...) }
func (t *mainTest) Cleanup(f func())       { t.cleanups = append(t.cleanups, f) }

func (t *mainTest) TempDir() string {
	dir, err := os.MkdirTemp("", "drivefs")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func (t *mainTest) cleanUp() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}
