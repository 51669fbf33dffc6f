package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func (n *csiNode) create(t *testing.T, name, kind string) (*csi.CreateVolumeResponse, error) {
	return n.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
		Name: name, Parameters: map[string]string{"type": kind}, CapacityRange: &csi.CapacityRange{RequiredBytes: 16 << 20},
		VolumeCapabilities: []*csi.VolumeCapability{csiMount(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)},
	})
}

func csiFSGroup(t *testing.T, n *csiNode) {
	ctx, ok := t.Context(), wantCode(t, codes.OK)
	staged := filepath.Join(n.c.Root, "group-staged")
	// pod publishes a volume for a pod with an fsGroup, and runs a script in it.
	pod := func(id, group, script, want string) {
		t.Helper()
		dir, access := filepath.Join(n.c.Root, "group-pod"), csiMount(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)
		access.GetMount().VolumeMountGroup = group
		ok(n.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: staged, VolumeCapability: access}))
		ok(n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: id, StagingTargetPath: staged, TargetPath: dir, VolumeCapability: access}))
		if got := must(t, dir, "sh", "-ec", script); got != want {
			t.Errorf("%s with fsGroup %q: got %q, want %q", id, group, got, want)
		}
		ok(n.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: dir}))
		ok(n.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: staged}))
	}
	outside := filepath.Join(n.c.Root, "outside")
	noError(t, os.WriteFile(outside, nil, 0o600))
	fill := "umask 77; mkdir d; touch d/key; ln -s " + outside + " link"
	const show = "stat -Lc '%g %a' . d d/key link | xargs"

	n.c.Do("drive", "create", "team")
	pod("drive/team", "2000", fill+";"+show, "0 755 0 700 0 600 0 600\n")
	pod("drive/team#again", "2000", show, "0 755 0 700 0 600 0 600\n")

	ok(n.create(t, "grouped", "drive"))
	pod("drive/grouped", "2000", fill+";"+show, "2000 2775 2000 2700 2000 600 0 600\n")
	pod("drive/grouped", "3000", show, "2000 2775 2000 2700 2000 600 0 600\n")
}
