package mounter_test

import (
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunktest"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	metaserver "agentdrive/metaserver/server"
	"agentdrive/replication/consensus"
)

// The test binary doubles as the daemon: `daemon DIR SERVER idmap|inside|kept`.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "daemon" {
		os.Exit(daemonMain(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == keeper.Command {
		if keeper.Run(os.Args[2:], slog.New(slog.DiscardHandler)) != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	if len(os.Args) > 1 && os.Args[1] == "helper" {
		if err := nsmount.Help(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if len(os.Args) > 3 && os.Args[1] == "read-file" {
		holderMain(os.Args[2], os.Args[3])
		return
	}
	os.Exit(m.Run())
}

func daemonMain(a []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	n := new(background.Notifier)
	if !keeper.Inherited() {
		n = background.NewNotifier(background.ReadyFD)
	}
	log := slog.New(slog.NewTextHandler(obs.LogWriter(os.Stderr), nil))
	var holder *keeper.Link
	if a[2] == "kept" {
		var err error
		if holder, err = keeper.Attach(ctx, os.Args[1:], log); err != nil {
			n.Fail(err)
			return 1
		}
		defer holder.Close()
	}
	err := mounter.Serve(ctx, mounter.Config{Dir: a[0], Servers: []string{a[1]}, Network: rpc.TCP{}, Key: chunktest.Key, Log: log,
		Helper: []string{"helper"}, Inside: a[2] == "inside", Holder: holder}, n.Ready)
	if err != nil {
		n.Fail(err)
		log.Error("ended", "err", err)
		return 1
	}
	return 0
}

var clusterID = [16]byte{1, 2, 3}

// cluster is a metadata server and a chunk server in this process, on unix
// sockets, with the drive "demo".
type cluster struct {
	t      testing.TB
	dir    string
	log    *slog.Logger
	stop   func() // of the metadata server
	drives map[string]meta.DriveInfo
}

func newCluster(t testing.TB) *cluster {
	need.FUSE(t)
	need.Admin(t)
	dir, err := os.MkdirTemp("", "mounter") // short: sockets are in it
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	c := &cluster{t: t, dir: dir, log: slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	c.startMeta()
	t.Cleanup(func() { c.stop() })
	c.startChunks()
	mc := c.dial()
	defer mc.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	join := &meta.RegisterCall{
		Cluster: hex.EncodeToString(clusterID[:]),
		Server:  meta.ServerInfo{ID: 1, Address: c.addr("chunk"), Host: "chunk"},
	}
	if err := mc.Leader(ctx, 0, meta.CallRegister, join, new(meta.MapReply)); err != nil {
		t.Fatal(err)
	}
	c.drives = map[string]meta.DriveInfo{}
	for _, name := range []string{"demo", "other"} {
		var info meta.DriveInfo
		if err := mc.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: name}, &info); err != nil {
			t.Fatal(err)
		}
		c.drives[name] = info
	}
	return c
}

// dial connects to the metadata server as an operator.
func (c *cluster) dial() *metaclient.Client {
	c.t.Helper()
	mc, err := metaclient.New(metaclient.Config{Servers: []string{c.addr("meta")}, Network: rpc.TCP{}, Key: chunktest.Key})
	if err != nil {
		c.t.Fatal(err)
	}
	return mc
}

// revoke revokes a token that exactly one session has.
func (c *cluster) revoke(drive string, id meta.TokenID) {
	c.t.Helper()
	mc := c.dial()
	defer mc.Close()
	if n, err := mc.Revoke(within(c.t), c.drives[drive], meta.Tokens{ID: id}, 0); n != 1 || err != nil {
		c.t.Fatalf("the revocation ended %d sessions: %v", n, err)
	}
}

// token signs a token for a drive. The token for "none" names a drive that does
// not exist.
func (c *cluster) token(drive string, id meta.TokenID) string {
	return c.tokenFor(drive, id, meta.ReadWrite)
}

// tokenFor is token for a mode.
func (c *cluster) tokenFor(drive string, id meta.TokenID, mode meta.MountMode) string {
	c.t.Helper()
	info := c.drives[drive]
	if drive == "none" {
		info.ID = 1 << 40
	}
	s, err := capability.Sign(chunktest.Key, capability.Claims{ID: id, Drive: info.ID, Group: info.Group, Mode: mode})
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

// testLog sends log lines to the test's log.
type testLog struct{ t testing.TB }

func (w testLog) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

func (c *cluster) addr(name string) string { return "unix:" + filepath.Join(c.dir, name+".sock") }

func (c *cluster) startMeta() {
	c.t.Helper()
	addr := c.addr("meta")
	ln, err := rpc.TCP{}.Listen(addr)
	if err != nil {
		c.t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: rpc.TCP{}, Key: chunktest.Key, Cluster: clusterID, Server: 1, Advertise: addr, Log: c.log}, ln)
	if err != nil {
		c.t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv, err := metaserver.Open(metaserver.Config{
		ID: 1, Cluster: clusterID, Key: chunktest.Key, Dir: filepath.Join(c.dir, "meta"), Addr: addr, Peers: []consensus.Peer{{ID: 1, Addr: addr}},
		Groups: 1, Policy: metaserver.Policy{Copies: 1, Quorum: 1, MinCopies: 1},
		Network: rpc.TCP{}, Mux: mux, Version: "test", Log: c.log,
		TTL:    3 * time.Second,                                           // how long a killed daemon's session blocks others
		Tuning: consensus.Tuning{SegmentSize: 1 << 20, MemTable: 4 << 20}, // quick to open
	}, gs)
	if err != nil {
		c.t.Fatal(err)
	}
	go gs.Serve(mux.GRPC())
	go mux.Serve()
	c.stop = func() {
		c.stop = func() {}
		if err := srv.Close(); err != nil {
			c.t.Error(err)
		}
		gs.Stop()
		if err := mux.Close(); err != nil {
			c.t.Error(err)
		}
	}
}

func (c *cluster) startChunks() {
	c.t.Helper()
	servertest.Serve(c.t, rpc.TCP{}, c.addr("chunk"), memstore.New(clusterID), chunkserver.Config{Cluster: clusterID, Key: chunktest.Key})
}

// daemon returns a client of a mount daemon that is not running yet. The daemon
// is stopped when the test ends.
func (c *cluster) daemon(way string) *mounter.Client {
	c.t.Helper()
	dir := filepath.Join(c.dir, "mounter-"+way)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		c.t.Fatal(err)
	}
	d := &mounter.Client{Dir: dir, Daemon: background.Spec{
		Args: []string{"daemon", dir, c.addr("meta"), way}, Log: filepath.Join(dir, "log"),
	}}
	c.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		if err := d.Stop(ctx, true); err != nil {
			c.t.Error(err)
			if pid := d.PID(); pid != 0 {
				_ = syscall.Kill(pid, syscall.SIGQUIT) // the daemon logs its stacks and ends
				for end := time.Now().Add(5 * time.Second); d.PID() == pid && time.Now().Before(end); {
					time.Sleep(10 * time.Millisecond) // until the daemon has exited
				}
			}
		}
		if b, err := os.ReadFile(filepath.Join(dir, "log")); err == nil && c.t.Failed() {
			c.t.Logf("log of the daemon:\n%s", b)
		}
	})
	return d
}
