package csi

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// The test binary doubles as the daemon of a volume, and as one of a drive that cannot mount.
func TestMain(m *testing.M) {
	switch args := append(os.Args[1:], ""); args[0] {
	case "volume":
		notify := background.NewNotifier(background.ReadyFD)
		if err := serveVolume(sockets(args[1]), args[2], args[3], notify); err != nil {
			notify.Fail(err)
		}
	case "shut-down":
		if err := attach.ShutDown(args[1], args[2]); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	case "mount":
		background.NewNotifier(background.ReadyFD).Fail(errs.E("", errs.Unavailable, "no server answers", nil))
	default:
		if err := testnet.IsolateMounts(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		m.Run()
	}
}

func serveVolume(network sockets, dir, request string, notify *background.Notifier) error {
	var r attach.Request
	if err := json.Unmarshal([]byte(request), &r); err != nil {
		return err
	}
	h := &attach.Host{Dir: dir, ShutDownArgs: []string{"shut-down"}}
	token, err := h.HolderToken(r.Ref)
	if err != nil {
		return err
	}
	if h.Catalog, err = volumes.NewCatalog(volumes.Config{Servers: servers, Network: network, Token: token}); err != nil {
		return err
	}
	return h.Serve(context.Background(), r, slog.Default(), func(attach.Attachment) { notify.Ready() })
}

// sockets is a network of Unix sockets in a directory.
type sockets string

func (s sockets) Listen(addr string) (net.Listener, error) {
	return net.Listen("unix", string(s)+"/"+addr)
}

func (s sockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", string(s)+"/"+addr)
}

var servers = []string{"meta:1"}

// plugin is a client of the driver of one node. The servers run in this process.
type plugin struct {
	*fixture
	spec.ControllerClient
	spec.NodeClient
	ctx  context.Context
	root string // of all nodes
	dir  string // of this node
}

func newPlugin(t *testing.T) *plugin {
	t.Parallel()
	f := &fixture{T: t, pvs: map[string]json.RawMessage{}}
	root, err := os.MkdirTemp("", "csi") // t.TempDir is too long for sockets
	f.check(err)
	t.Cleanup(func() { f.check(os.RemoveAll(root)) })
	network, cluster := sockets(root), [16]byte{1}
	c := Config{Servers: servers, Key: trust.New(), Log: slog.New(slog.DiscardHandler), Volumes: new(attach.Host)}
	servertest.Serve(t, network, servers[0], cluster, c.Key)
	chunktest.Serve(t, network, "chunk:1", memstore.New(cluster), chunkserver.Config{Cluster: cluster, Key: c.Key})
	c.Meta, err = metaclient.New(metaclient.Config{Servers: servers, Network: network, Key: c.Key})
	f.check(err)
	t.Cleanup(func() { c.Meta.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(cluster[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	f.check(c.Meta.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	c.Volumes.Catalog, err = volumes.NewCatalog(volumes.Config{Servers: servers, Network: network, Key: c.Key, Log: c.Log})
	f.check(err)
	t.Cleanup(func() { c.Volumes.Catalog.Close() })
	f.d = &driver{Config: c}
	return (&plugin{fixture: f, root: root}).on("controller")
}

// mountMu is held by a test that mounts. A child process of one test has, for a moment, the
// open files of all others, which would keep their filesystems busy.
var mountMu sync.Mutex

// newNode returns the node "a", and the volume diskID with 16 MiB.
func newNode(t *testing.T) *plugin {
	need.FUSE(t)
	need.Loop(t)
	need.Programs(t, "mkfs.ext4")
	p := newPlugin(t)
	p.ok(p.CreateVolume(p.ctx, claim("disk", "volume")))
	mountMu.Lock()
	t.Cleanup(mountMu.Unlock)
	return p.on("a")
}

// on starts the driver of another node.
func (p *plugin) on(name string) *plugin {
	c, dir := p.d.Config, p.root+"/"+name
	c.Node, c.Dir, c.Volumes = name, dir+"/csi", &attach.Host{
		Dir: dir + "/volumes", Catalog: c.Volumes.Catalog, KeylessArgs: []string{"volume", p.root, dir + "/volumes"},
		ShutDownArgs: []string{"shut-down"}, Daemon: background.Spec{Log: dir + ".log"},
	}
	l, err := sockets(p.root).Listen(name + ".sock")
	p.check(errors.Join(err, os.Mkdir(dir, 0o700)))
	served := make(chan error)
	go func() { served <- Serve(p.Context(), l, c) }()
	conn, err := grpc.NewClient("unix://"+dir+".sock", grpc.WithTransportCredentials(insecure.NewCredentials()))
	p.check(err)
	p.Cleanup(func() {
		conn.Close()
		<-served
		for _, pod := range []string{"pod", "other"} {
			syscall.Unmount(dir+"/"+pod, syscall.MNT_DETACH)
		}
		_, err := c.Volumes.Detach(context.Background(), disk, attach.Force)
		p.check(ignoreNotExist(err))
	})
	return &plugin{
		fixture: &fixture{T: p.T, d: &driver{Config: c}}, ctx: p.Context(), root: p.root, dir: dir,
		ControllerClient: spec.NewControllerClient(conn), NodeClient: spec.NewNodeClient(conn),
	}
}

// want returns a function that checks the result of a call.
func (p *plugin) want(code codes.Code, text string) func(any, error) {
	return func(_ any, err error) {
		p.Helper()
		if s := status.Convert(err); s.Code() != code || !strings.Contains(s.Message(), text) {
			p.Fatalf("got %v, want %v with %q", err, code, text)
		}
	}
}

func (p *plugin) ok(_ any, err error) {
	p.Helper()
	p.check(err)
}

// sh runs a script in the node's directory.
func (p *plugin) sh(script string) (string, error) {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir, cmd.Stderr = p.dir, p.Output()
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err
}

func (p *plugin) wantOutput(script, want string) {
	p.Helper()
	if got, err := p.sh(script); err != nil || got != want {
		p.Fatalf("%s: got %q, %v; want %q", script, got, err, want)
	}
}

func mounted(flags ...string) *spec.VolumeCapability {
	return &spec.VolumeCapability{
		AccessType: &spec.VolumeCapability_Mount{Mount: &spec.VolumeCapability_MountVolume{MountFlags: flags}},
		AccessMode: &spec.VolumeCapability_AccessMode{Mode: spec.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
	}
}

func block() *spec.VolumeCapability {
	c := mounted()
	c.AccessType = &spec.VolumeCapability_Block{Block: &spec.VolumeCapability_BlockVolume{}}
	return c
}

func claim(name, kind string) *spec.CreateVolumeRequest {
	return &spec.CreateVolumeRequest{
		Name: name, Parameters: map[string]string{"type": kind},
		CapacityRange: &spec.CapacityRange{RequiredBytes: 16 * mib}, VolumeCapabilities: []*spec.VolumeCapability{mounted()},
	}
}
