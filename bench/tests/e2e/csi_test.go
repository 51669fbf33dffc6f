package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"agentdrive/bench/cluster"
)

// csiNode is the driver and the launcher of one node.
type csiNode struct {
	csi.ControllerClient
	csi.NodeClient
	c          *cluster.Cluster
	name, data string
	pid        int // of the driver
	launcher   int
}

func newCSINode(t *testing.T, c *cluster.Cluster, name string) *csiNode {
	n := &csiNode{c: c, name: name, data: filepath.Join(c.Root, name)}
	n.launcher = c.Spawn(name+"-launcher", "launcher", "--data", n.data)
	n.start()
	conn, err := grpc.NewClient("unix://"+n.data+".sock", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	noError(t, err)
	t.Cleanup(func() { conn.Close() })
	n.ControllerClient, n.NodeClient = csi.NewControllerClient(conn), csi.NewNodeClient(conn)
	return n
}

func (n *csiNode) start() {
	os.Remove(n.data + ".sock")
	n.pid = n.c.Spawn(n.name, "csi", "--endpoint", "unix://"+n.data+".sock", "--node", n.name, "--launcher", "--data", n.data,
		"--servers", n.c.Server(cluster.Meta, 1).Address, "--key", filepath.Join(n.c.Data, "cluster.key"))
	n.c.Eventually("the sockets of "+n.name, func() bool {
		_, driver := os.Stat(n.data + ".sock")
		_, launcher := os.Stat(n.data + "/run/launcher.sock")
		return driver == nil && launcher == nil
	})
}

func csiMount(mode csi.VolumeCapability_AccessMode_Mode) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}}, AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
	}
}

// wantCode returns a function that checks the result of a call.
func wantCode(t *testing.T, code codes.Code) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if status.Code(err) != code {
			t.Fatalf("want %v, got %v", code, err)
		}
	}
}

// csiNoInotify learns a mount's setting from whether a repeated call accepts that mount.
func csiNoInotify(t *testing.T, n *csiNode) {
	n.c.Do("drive", "create", "watched")
	ok, dir := wantCode(t, codes.OK), n.data+"-watched"
	publish := func(flags ...string) (*csi.NodePublishVolumeResponse, error) {
		access := csiMount(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
		access.GetMount().MountFlags = flags
		return n.NodePublishVolume(t.Context(), &csi.NodePublishVolumeRequest{VolumeId: "drive/watched", TargetPath: dir, VolumeCapability: access})
	}
	unpublish := func() {
		ok(n.NodeUnpublishVolume(t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: "drive/watched", TargetPath: dir}))
	}
	ok(publish())
	ok(publish())
	wantCode(t, codes.AlreadyExists)(publish("noinotify"))
	unpublish()
	ok(publish("noinotify"))
	ok(publish("noinotify"))
	unpublish()
}

func TestCSI(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	a, b := newCSINode(t, c, "a"), newCSINode(t, c, "b")
	t.Run("drive", func(t *testing.T) { csiDrive(t, a) })
	t.Run("drive snapshot", func(t *testing.T) { csiSnapshot(t, a, "drive") })
	t.Run("volume snapshot", func(t *testing.T) { csiSnapshot(t, a, "volume") })
	t.Run("subtree copies", func(t *testing.T) { csiSubtreeCopies(t, a) })
	t.Run("fsGroup", func(t *testing.T) { csiFSGroup(t, a) })
	t.Run("noinotify", func(t *testing.T) { csiNoInotify(t, a) })
	t.Run("fencing", func(t *testing.T) { csiFencing(t, a, b) })
	t.Run("shutdown", func(t *testing.T) { csiShutdown(t, a) })
}

// csiShutdown stops the launcher after a daemon has crashed. Its replacement must flush and unmount.
func csiShutdown(t *testing.T, n *csiNode) {
	needTakeover(t)
	ctx, ok, many := t.Context(), wantCode(t, codes.OK), csiMount(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	dir := filepath.Join(n.c.Root, "pod")
	ok(n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: "drive/demo", TargetPath: dir, VolumeCapability: many}))
	locks, _ := filepath.Glob(n.data + "/csi/*/mounts/*.lock")
	if len(locks) != 1 {
		t.Fatal("lock files:", locks)
	}
	crashed := daemonOf(n.c, locks[0], 0)
	noError(t, syscall.Kill(crashed, syscall.SIGKILL))
	daemon := daemonOf(n.c, locks[0], crashed)
	write(t, dir+"/last", "kept")
	stop(t, n.c, n.launcher)
	n.c.Gone(daemon)
	if slices.Contains(cluster.Mounts(n.c.Root), dir) {
		t.Error("the drive is still mounted")
	}
	if got := read(t, n.c.Mount("demo", "after")+"/last"); got != "kept" {
		t.Errorf("read %q", got)
	}
}

func csiDrive(t *testing.T, n *csiNode) {
	ctx, ok, many := t.Context(), wantCode(t, codes.OK), csiMount(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	create := &csi.CreateVolumeRequest{
		Name: "shared", VolumeCapabilities: []*csi.VolumeCapability{many}, CapacityRange: &csi.CapacityRange{RequiredBytes: 1 << 20},
	}
	publish := func(dir string, readOnly bool, attributes map[string]string) (any, error) {
		return n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{
			VolumeId: "drive/shared", TargetPath: filepath.Join(n.c.Root, dir), VolumeCapability: many, Readonly: readOnly, VolumeContext: attributes,
		})
	}
	sub := map[string]string{"drivePath": "sub"}
	for range 2 {
		ok(n.CreateVolume(ctx, create))
		ok(publish("writer", false, sub))
		ok(publish("reader", true, nil))
	}
	wantCode(t, codes.AlreadyExists)(publish("writer", true, sub))
	wantCode(t, codes.FailedPrecondition)(n.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: "drive/shared"}))
	for _, pid := range cluster.Processes(n.data + "/csi") {
		args, env := read(t, fmt.Sprint("/proc/", pid, "/cmdline")), read(t, fmt.Sprint("/proc/", pid, "/environ"))
		if !strings.Contains(args, "--token-file") || strings.Contains(args+env, "cluster.key") {
			t.Errorf("a mount runs as %q", args)
		}
	}

	f, err := os.Create(filepath.Join(n.c.Root, "writer", "f"))
	noError(t, err)
	noError(t, syscall.Kill(n.pid, syscall.SIGKILL))
	n.c.Gone(n.pid)
	_, err = f.WriteString("kept")
	noError(t, errors.Join(err, f.Close()))
	n.start()
	if got := read(t, filepath.Join(n.c.Root, "reader", "sub", "f")); got != "kept" {
		t.Errorf("the reader sees %q", got)
	}
	if err := os.Mkdir(filepath.Join(n.c.Root, "reader", "d"), 0o755); !errors.Is(err, syscall.EROFS) {
		t.Errorf("a write to the read-only mount: %v", err)
	}
	for _, dir := range slices.Repeat([]string{"writer", "reader"}, 2) {
		ok(n.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: "drive/shared", TargetPath: filepath.Join(n.c.Root, dir)}))
		ok(nil, os.RemoveAll(filepath.Join(n.c.Root, dir)))
	}
	ok(n.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: "drive/shared"}))
	if left, _ := os.ReadDir(n.data + "/csi"); len(left) > 0 {
		t.Errorf("the state of %d mounts is left", len(left))
	}
}

func csiFencing(t *testing.T, a, b *csiNode) {
	const id = "volume/default/disk"
	ctx, ok, one := t.Context(), wantCode(t, codes.OK), csiMount(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)
	stage := func(n *csiNode) (any, error) {
		return n.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: n.data + "-staged", VolumeCapability: one})
	}
	save := func(n *csiNode) error {
		f, err := os.Create(n.data + "-staged/owner")
		if err != nil {
			return err
		}
		_, err = f.WriteString(n.name)
		return errors.Join(err, f.Sync(), f.Close())
	}
	ok(a.CreateVolume(ctx, &csi.CreateVolumeRequest{
		Name: "disk", VolumeCapabilities: []*csi.VolumeCapability{one}, CapacityRange: &csi.CapacityRange{RequiredBytes: 1},
	}))
	for _, n := range []*csiNode{a, b} {
		defer func() {
			ok(n.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: n.data + "-staged"}))
		}()
	}
	ok(stage(a))
	wantKeyless(t, a.data+"/volumes/default.disk.lock")
	ok(nil, save(a))
	wantCode(t, codes.FailedPrecondition)(stage(b))
	ok(b.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: "node:a"}))
	ok(stage(b))
	ok(nil, save(b))
	if save(a) == nil {
		t.Error("the fenced node has written")
	}
	ok(b.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: b.data + "-staged"}))
	ok(stage(a))
	if got := read(t, a.data+"-staged/owner"); got != "b" {
		t.Errorf("the last writer was %q", got)
	}
}
