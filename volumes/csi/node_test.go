package csi

import (
	"context"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"agentdrive/internal/daemon/lockfile"
	"agentdrive/volumes"
)

const diskID = "volume/default/disk"

var disk = volumes.Ref{Workspace: "default", Name: "disk"}

func (p *plugin) stage(c *spec.VolumeCapability) (any, error) {
	return p.NodeStageVolume(p.ctx, &spec.NodeStageVolumeRequest{VolumeId: diskID, StagingTargetPath: p.dir + "/staged", VolumeCapability: c})
}

func (p *plugin) unstage() (any, error) {
	return p.NodeUnstageVolume(p.ctx, &spec.NodeUnstageVolumeRequest{VolumeId: diskID, StagingTargetPath: p.dir + "/staged"})
}

func (p *plugin) publishing(pod string, c *spec.VolumeCapability) *spec.NodePublishVolumeRequest {
	return &spec.NodePublishVolumeRequest{VolumeId: diskID, StagingTargetPath: p.dir + "/staged", TargetPath: p.dir + "/" + pod, VolumeCapability: c}
}

func (p *plugin) publish(pod string, c *spec.VolumeCapability) (any, error) {
	return p.NodePublishVolume(p.ctx, p.publishing(pod, c))
}

func (p *plugin) unpublish(pod string) (any, error) {
	return p.NodeUnpublishVolume(p.ctx, &spec.NodeUnpublishVolumeRequest{VolumeId: diskID, TargetPath: p.dir + "/" + pod})
}

func (p *plugin) fence(node string) (any, error) {
	return p.ControllerUnpublishVolume(p.ctx, &spec.ControllerUnpublishVolumeRequest{VolumeId: diskID, NodeId: node})
}

// wantHolder takes "" for none.
func (p *plugin) wantHolder(name string) {
	p.Helper()
	v, err := p.d.Volumes.Catalog.Get(p.ctx, disk)
	p.check(err)
	if h := v.Status.Holder; (h == nil) != (name == "") || h != nil && h.Name != name {
		p.Fatalf("the holder is %v, want %q", h, name)
	}
}

func (p *plugin) wantNothingLeft() {
	p.Helper()
	p.wantHolder("")
	all, err := p.d.Volumes.List()
	mounts, _ := os.ReadFile("/proc/self/mounts")
	if err != nil || len(all) > 0 || strings.Contains(string(mounts), p.dir+"/") {
		p.Fatalf("left: %v, %v\n%s", all, err, mounts)
	}
}

func TestRepeatedAndOutOfOrderCalls(t *testing.T) {
	p := newNode(t)
	p.ok(p.unpublish("pod"))
	p.ok(p.unstage())
	for range 2 {
		p.ok(p.stage(mounted()))
		p.ok(p.publish("pod", mounted()))
		p.ok(p.publish("other", mounted("ro")))
	}
	p.want(codes.AlreadyExists, "staged in another way")(p.stage(mounted("ro")))
	p.want(codes.AlreadyExists, "staged in another way")(p.stage(block()))
	p.want(codes.AlreadyExists, "published in another way")(p.publish("pod", mounted("ro")))
	p.want(codes.AlreadyExists, "published in another way")(p.publish("other", mounted()))
	p.want(codes.FailedPrecondition, "not staged for this use")(p.publish("device", block()))
	p.want(codes.FailedPrecondition, "mounted at")(p.unstage())
	p.want(codes.FailedPrecondition, "detach it first")(p.delete(diskID))
	p.ok(p.NodeUnstageVolume(p.ctx, &spec.NodeUnstageVolumeRequest{VolumeId: diskID, StagingTargetPath: p.dir + "/elsewhere"}))
	p.wantOutput("echo kept >pod/file; touch other/file || cat other/file", "kept")
	for range 2 {
		p.ok(p.unpublish("pod"))
		p.ok(p.unpublish("other"))
		p.ok(p.unstage())
	}
	p.wantNothingLeft()

	p.ok(p.publish("pod", mounted())) // stages it
	p.wantOutput("cat pod/file", "kept")
	p.ok(p.unpublish("pod"))
	p.ok(p.sh("umount staged"))
	p.want(codes.FailedPrecondition, "must be staged again")(p.publish("pod", mounted()))
	p.ok(p.stage(mounted()))
	p.wantOutput("cat staged/file", "kept")
}

func TestBadNodeRequests(t *testing.T) {
	p := newNode(t)
	type request = spec.NodePublishVolumeRequest
	for _, tt := range []struct {
		change func(*request)
		code   codes.Code
		text   string
	}{
		{func(r *request) { r.VolumeId = "" }, codes.InvalidArgument, "volume_id"},
		{func(r *request) { r.VolumeId = "disk" }, codes.NotFound, "use drive/NAME"},
		{func(r *request) { r.VolumeId = "volume/default/missing" }, codes.NotFound, "not found"},
		{func(r *request) { r.VolumeId = "drive/missing" }, codes.NotFound, "missing"},
		{func(r *request) { r.StagingTargetPath = "staged" }, codes.InvalidArgument, "absolute"},
		{func(r *request) { r.StagingTargetPath = p.root }, codes.FailedPrecondition, "not empty"},
		{func(r *request) { r.VolumeCapability = nil }, codes.InvalidArgument, "volume_capability"},
		{func(r *request) { r.VolumeCapability = mounted("strict") }, codes.InvalidArgument, "unknown mount option"},
	} {
		r := p.publishing("pod", mounted())
		tt.change(r)
		p.want(tt.code, tt.text)(p.NodePublishVolume(p.ctx, r))
		p.want(tt.code, tt.text)(p.NodeStageVolume(p.ctx, &spec.NodeStageVolumeRequest{
			VolumeId: r.VolumeId, StagingTargetPath: r.StagingTargetPath, VolumeCapability: r.VolumeCapability,
		}))
	}
	r := p.publishing("pod", mounted())
	r.StagingTargetPath = ""
	p.want(codes.FailedPrecondition, "must be staged first")(p.NodePublishVolume(p.ctx, r))
	r.VolumeCapability.GetMount().VolumeMountGroup = "staff"
	p.want(codes.InvalidArgument, "numeric group")(p.NodePublishVolume(p.ctx, r))
	p.want(codes.NotFound, "not mounted")(p.NodeGetVolumeStats(p.ctx, &spec.NodeGetVolumeStatsRequest{VolumeId: diskID, VolumePath: p.dir}))
	p.want(codes.InvalidArgument, "volume_path")(p.NodeExpandVolume(p.ctx, &spec.NodeExpandVolumeRequest{VolumeId: diskID}))
	p.wantNothingLeft()
}

// The kubelet does not unpublish after an error that is final.
func TestFailedDriveMountLeavesNoToken(t *testing.T) {
	p := newNode(t)
	p.ok(p.CreateVolume(p.ctx, claim("shared", "drive")))
	publish := func(attribute, value string) (any, error) {
		r := p.publishing("pod", mounted())
		r.VolumeId, r.VolumeContext = "drive/shared", map[string]string{attribute: value}
		return p.NodePublishVolume(p.ctx, r)
	}
	p.want(codes.InvalidArgument, "unknown volume attribute")(publish("drivepath", "sub"))
	p.want(codes.InvalidArgument, "without ..")(publish("drivePath", "sub/../.."))
	p.want(codes.Unavailable, "no server answers")(publish("drivePath", "sub"))
	p.wantOutput("find . -type f", "")
	p.ok(p.sh("mkdir pod; touch pod/file"))
	p.want(codes.FailedPrecondition, "not empty")(publish("drivePath", "sub"))
	p.wantOutput("find . -type f; rm pod/file", "./pod/file")
	p.ok(p.unpublish("pod"))
}

// The kubelet of a fenced node still takes the volume for staged.
func TestFencedNode(t *testing.T) {
	a := newNode(t)
	b := a.on("b")
	offer := func(node string) (any, error) {
		return b.ControllerPublishVolume(b.ctx, &spec.ControllerPublishVolumeRequest{VolumeId: diskID, NodeId: node, VolumeCapability: mounted()})
	}
	a.ok(a.stage(mounted()))
	a.ok(a.publish("pod", mounted()))
	a.ok(a.sh("echo a >pod/cached; sync pod/cached"))
	a.ok(offer("node:a"))
	b.want(codes.NotFound, "not a node")(offer("b"))
	b.want(codes.FailedPrecondition, "attached to node:a")(offer("node:b"))
	b.want(codes.FailedPrecondition, "attached to node:a")(b.stage(mounted()))
	b.ok(b.fence("node:b"))
	b.wantHolder("node:a")

	b.ok(b.fence("node:a"))
	b.ok(b.stage(mounted()))
	b.ok(b.fence("node:a")) // a delayed repeat
	b.ok(b.sh("echo b >staged/owner"))
	if _, err := a.sh("echo a >pod/owner; sync pod/owner"); err == nil {
		t.Error("the fenced node has written")
	}
	a.ok(a.sh("timeout 60 sh -c 'while cat pod/cached; do sleep 0.1; done'")) // reads fail too
	a.want(codes.FailedPrecondition, "taken from this pod")(a.publish("pod", mounted()))
	a.want(codes.FailedPrecondition, "attached to node:b")(a.publish("other", mounted()))
	b.ok(b.unstage())
	a.want(codes.FailedPrecondition, "taken from this pod")(a.publish("pod", mounted()))
	a.ok(a.publish("other", mounted()))
	a.wantOutput("cat other/owner", "b")
	a.ok(a.unpublish("pod"))
	a.ok(a.unpublish("other"))
	a.ok(a.unstage())
	a.wantNothingLeft()
}

func TestOnlyNodesAreFenced(t *testing.T) {
	p := newPlugin(t)
	p.ok(p.fence("")) // the volume does not exist
	p.ok(p.CreateVolume(p.ctx, claim("disk", "volume")))
	for _, tt := range [][2]string{{"node:a", ""}, {"sandbox:web", "sandbox:web"}} {
		p.ok(p.d.Volumes.Catalog.Delegate(p.ctx, disk, volumes.OpenOptions{Holder: tt[0], Token: volumes.NewToken()}))
		p.ok(p.fence(""))
		p.wantHolder(tt[1])
	}
}

func TestDeadDaemon(t *testing.T) {
	p := newNode(t)
	kill := func() {
		a, err := p.d.Volumes.Get(disk)
		if err != nil || a.Pid == 0 {
			t.Fatal(a, err)
		}
		p.check(syscall.Kill(a.Pid, syscall.SIGKILL))
		lock, err := lockfile.Wait(p.ctx, p.d.Volumes.Dir+"/default.disk.lock")
		p.check(err)
		lock.Close()
	}
	p.ok(p.stage(mounted()))
	p.ok(p.publish("pod", mounted()))
	p.ok(p.sh("echo kept >pod/file; sync pod/file pod"))
	kill()
	p.want(codes.FailedPrecondition, "create the pod again")(p.publish("pod", mounted()))
	p.ok(p.unpublish("pod"))
	p.ok(p.publish("pod", mounted()))
	p.wantOutput("cat pod/file", "kept")
	kill()
	p.ok(p.unpublish("pod"))
	p.ok(p.unstage())
	p.wantNothingLeft()
}

func TestBlockVolume(t *testing.T) {
	p := newNode(t)
	p.ok(p.stage(block()))
	readOnly := p.publishing("other", block())
	readOnly.Readonly = true
	p.want(codes.InvalidArgument, "cannot be published read-only")(p.NodePublishVolume(p.ctx, readOnly))
	for range 2 {
		p.ok(p.publish("pod", block()))
	}
	expand := func(size int64) (any, error) {
		return p.NodeExpandVolume(p.ctx, &spec.NodeExpandVolumeRequest{
			VolumeId: diskID, VolumePath: p.dir + "/pod", CapacityRange: &spec.CapacityRange{RequiredBytes: size},
		})
	}
	p.want(codes.OutOfRange, "not been expanded by the controller")(expand(32 * mib))
	p.ok(p.expand(diskID, 32*mib))
	p.ok(expand(32 * mib))
	p.wantOutput("wc -c <pod", "33554432")
	stats, err := p.NodeGetVolumeStats(p.ctx, &spec.NodeGetVolumeStatsRequest{VolumeId: diskID, VolumePath: p.dir + "/pod"})
	if err != nil || stats.Usage[0].Total != 32*mib {
		t.Errorf("stats: %v, %v", stats, err)
	}
	p.ok(p.fence("node:a"))
	p.want(codes.FailedPrecondition, "no longer holds")(expand(32 * mib))
	p.ok(p.unpublish("pod"))
	p.ok(p.unstage())
	p.want(codes.FailedPrecondition, "raw block device")(p.stage(mounted()))
	p.wantNothingLeft()
}

func TestReadOnlyFilesystemIsNotExpanded(t *testing.T) {
	p := newNode(t)
	p.ok(p.stage(mounted("ro")))
	p.ok(p.expand(diskID, 32*mib))
	p.want(codes.FailedPrecondition, "mounted read-only")(p.NodeExpandVolume(p.ctx, &spec.NodeExpandVolumeRequest{VolumeId: diskID, VolumePath: p.dir + "/staged"}))
}

func TestFSGroupOfAVolume(t *testing.T) {
	p := newNode(t)
	capabilities, err := p.NodeGetCapabilities(p.ctx, &spec.NodeGetCapabilitiesRequest{})
	if err != nil || !slices.ContainsFunc(capabilities.Capabilities, func(c *spec.NodeServiceCapability) bool {
		return c.GetRpc().GetType() == spec.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP
	}) {
		t.Error("the kubelet would apply fsGroup", err)
	}
	pod := func(group, script, want string, flags ...string) {
		t.Helper()
		c := mounted(flags...)
		c.GetMount().VolumeMountGroup = group
		p.ok(p.publish("pod", c))
		p.wantOutput("cd pod;"+script+"; stat -Lc '%g %a' . d d/key link | xargs", want)
		p.ok(p.unpublish("pod"))
	}
	p.ok(p.stage(mounted()))
	pod("", "umask 77; mkdir d; touch d/key ../outside; ln -s "+p.dir+"/outside link", "0 755 0 700 0 600 0 600")
	pod("2000", ":", "0 755 0 700 0 600 0 600", "ro")
	pod("2000", ":", "2000 2775 2000 2770 2000 660 0 600")
	p.ok(p.sh("chmod 600 staged/d/key"))
	pod("2000", ":", "2000 2775 2000 2770 2000 600 0 600")
}

func TestOneCallAtATime(t *testing.T) {
	p := &plugin{fixture: &fixture{T: t, d: new(driver)}}
	call := func(req any, during func()) (any, error) {
		return p.d.intercept(t.Context(), req, new(grpc.UnaryServerInfo), func(context.Context, any) (any, error) { during(); return nil, nil })
	}
	nothing, unstage := func() {}, &spec.NodeUnstageVolumeRequest{VolumeId: diskID}
	for _, tt := range []struct {
		first, second any
		want          codes.Code
	}{
		{&spec.NodeStageVolumeRequest{VolumeId: diskID}, unstage, codes.Aborted},
		{&spec.CreateVolumeRequest{Name: "a"}, &spec.CreateVolumeRequest{Name: "a"}, codes.Aborted},
		{&spec.CreateSnapshotRequest{Name: "a"}, &spec.DeleteSnapshotRequest{SnapshotId: snapshotID("a")}, codes.Aborted},
		{p.publishing("pod", nil), &spec.NodeUnpublishVolumeRequest{VolumeId: diskID, TargetPath: "/pod"}, codes.Aborted},
		{p.publishing("pod", nil), p.publishing("other", nil), codes.OK},
		{unstage, &spec.NodeGetVolumeStatsRequest{VolumeId: diskID}, codes.OK},
		{unstage, &spec.ControllerUnpublishVolumeRequest{VolumeId: diskID, NodeId: "node:a"}, codes.OK},
	} {
		p.ok(call(tt.first, func() { p.want(tt.want, "")(call(tt.second, nothing)) }))
		p.ok(call(tt.second, nothing))
	}
}
