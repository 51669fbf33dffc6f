package e2e

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

// csiSnapshot restores the snapshot of a claim that was in use, and has been deleted since.
func csiSnapshot(t *testing.T, n *csiNode, kind string) {
	ctx, ok := t.Context(), wantCode(t, codes.OK)
	mode := csiMount(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)
	staged, dir := n.data+"-snapshot-staged", n.data+"-snapshot"
	useAndDelete := func(id string, use func()) {
		ok(n.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: staged, VolumeCapability: mode}))
		ok(n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: id, StagingTargetPath: staged, TargetPath: dir, VolumeCapability: mode}))
		use()
		ok(n.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: dir}))
		ok(n.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: staged}))
		ok(n.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: id}))
	}
	source, err := n.create(t, "original", kind)
	noError(t, err)
	from := new(csi.VolumeContentSource_SnapshotSource)
	useAndDelete(source.Volume.VolumeId, func() {
		write(t, dir+"/file", "not synced")
		taken, err := n.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: kind, SourceVolumeId: source.Volume.VolumeId})
		noError(t, err)
		from.SnapshotId = taken.Snapshot.SnapshotId
		write(t, dir+"/file", "later")
	})
	restore := &csi.CreateVolumeRequest{
		Name: "restored", Parameters: map[string]string{"type": kind}, VolumeCapabilities: []*csi.VolumeCapability{mode},
		CapacityRange:       &csi.CapacityRange{RequiredBytes: 32 << 20},
		VolumeContentSource: &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: from}},
	}
	restored, err := n.CreateVolume(ctx, restore)
	noError(t, err)
	ok(n.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: from.SnapshotId}))
	useAndDelete(restored.Volume.VolumeId, func() {
		if got := read(t, dir+"/file"); got != "not synced" || restored.Volume.CapacityBytes != 32<<20 {
			t.Errorf("read %q from %v", got, restored)
		}
	})
}

// csiSubtreeCopies checks that a pod sees no more in a copy than in its source.
func csiSubtreeCopies(t *testing.T, n *csiNode) {
	ctx, ok := t.Context(), wantCode(t, codes.OK)
	mode := csiMount(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	clone := func(name, id string) (*csi.CreateVolumeResponse, error) {
		from := &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: id}}
		return n.CreateVolume(ctx, &csi.CreateVolumeRequest{
			Name: name, VolumeCapabilities: []*csi.VolumeCapability{mode}, VolumeContentSource: &csi.VolumeContentSource{Type: from},
		})
	}
	use := func(id string, attributes map[string]string, script string) string {
		dir := n.data + "-subtree"
		ok(n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: id, TargetPath: dir, VolumeCapability: mode, VolumeContext: attributes}))
		defer func() { ok(n.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: dir})) }()
		return must(t, dir, "sh", "-ec", script)
	}
	ok(n.CreateVolume(ctx, &csi.CreateVolumeRequest{
		Name: "part", VolumeCapabilities: []*csi.VolumeCapability{mode}, Parameters: map[string]string{"drivePath": "public"},
	}))
	use("drive/part#all", nil, "mkdir public; touch secret public/file")
	copied, err := clone("part-copy", "drive/part")
	noError(t, err)
	if got := use(copied.Volume.VolumeId, copied.Volume.VolumeContext, "ls"); got != "file\n" {
		t.Errorf("the copy shows %q", got)
	}
	for _, id := range []string{"drive/demo", "drive/demo#datasets", "drive/part#datasets"} {
		wantCode(t, codes.FailedPrecondition)(clone("refused", id))
		wantCode(t, codes.FailedPrecondition)(n.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: "refused", SourceVolumeId: id}))
	}
}
