package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"agentdrive/bench/cluster"
)

func (n *csiNode) create(t *testing.T, name, kind string) (*csi.CreateVolumeResponse, error) {
	return n.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
		Name: name, Parameters: map[string]string{"type": kind}, CapacityRange: &csi.CapacityRange{RequiredBytes: 16 << 20},
		VolumeCapabilities: []*csi.VolumeCapability{csiMount(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)},
	})
}

func csiOwnership(t *testing.T, n *csiNode) {
	ok, refused := wantCode(t, codes.OK), wantCode(t, codes.FailedPrecondition)
	remove := func(id string) (any, error) {
		return n.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
	}
	wantDrive := func(name string, want bool) {
		t.Helper()
		if slices.ContainsFunc(n.c.Status().Drives, func(d cluster.Drive) bool { return d.Name == name }) != want {
			t.Errorf("drive %s exists: %v", name, !want)
		}
	}

	n.c.Do("drive", "create", "by-hand")
	wantCode(t, codes.AlreadyExists)(n.create(t, "by-hand", "drive"))
	refused(remove("drive/by-hand"))
	refused(remove("drive/by-hand#datasets"))
	wantDrive("by-hand", true)

	n.c.Do("volume", "create", "by-hand", "--size", "16MiB")
	ok(n.create(t, "by-hand", "volume")) // using it does not make it the driver's
	refused(remove("volume/default/by-hand"))
	n.c.Do("volume", "delete", "by-hand")

	ok(n.create(t, "claim", "drive"))
	refused(remove("drive/claim#copy"))
	wantDrive("claim", true)
	ok(n.create(t, "claim", "volume"))
	for range 2 {
		ok(remove("drive/claim"))
		ok(remove("volume/default/claim"))
	}
	wantDrive("claim", false)
	wantFailure(t, n.c.Run("volume", "get", "claim"), "not found")

	// A drive that has taken the name of a provisioned one is somebody else's.
	const reused = "pvc-00000000-0000-4000-8000-000000000001"
	ok(n.create(t, reused, "drive"))
	n.c.Do("drive", "delete", reused)
	n.c.Do("drive", "create", reused)
	n.c.Do("drive", "set", reused, "--max-bytes", "16MiB")
	refused(remove("drive/" + reused))
	wantDrive(reused, true)

	// Earlier drivers left a generated name and a quota, but no record.
	const earlier = "pvc-00000000-0000-4000-8000-000000000002"
	n.c.Do("drive", "create", earlier)
	refused(remove("drive/" + earlier))
	n.c.Do("drive", "set", earlier, "--max-bytes", "16MiB")
	ok(remove("drive/" + earlier))
	wantDrive(earlier, false)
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
	capabilities, err := n.NodeGetCapabilities(ctx, &csi.NodeGetCapabilitiesRequest{})
	noError(t, err)
	if !slices.ContainsFunc(capabilities.Capabilities, func(c *csi.NodeServiceCapability) bool {
		return c.GetRpc().GetType() == csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP
	}) {
		t.Error("the kubelet would apply fsGroup")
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

	ok(n.create(t, "grouped", "volume"))
	pod("volume/default/grouped", "", fill+";"+show, "0 755 0 700 0 600 0 600\n")
	pod("volume/default/grouped", "2000", show+"; chmod 600 d/key", "2000 2775 2000 2770 2000 660 0 600\n")
	pod("volume/default/grouped", "2000", show, "2000 2775 2000 2770 2000 600 0 600\n")
}
