package csi

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// NodeGetInfo implements spec.NodeServer.
func (d *driver) NodeGetInfo(context.Context, *spec.NodeGetInfoRequest) (*spec.NodeGetInfoResponse, error) {
	return &spec.NodeGetInfoResponse{NodeId: nodePrefix + d.Node}, nil
}

// NodeGetCapabilities implements spec.NodeServer.
func (d *driver) NodeGetCapabilities(context.Context, *spec.NodeGetCapabilitiesRequest) (*spec.NodeGetCapabilitiesResponse, error) {
	reply := new(spec.NodeGetCapabilitiesResponse)
	for _, rpc := range []spec.NodeServiceCapability_RPC_Type{
		spec.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME, spec.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		spec.NodeServiceCapability_RPC_EXPAND_VOLUME, spec.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		spec.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP,
	} {
		reply.Capabilities = append(reply.Capabilities, &spec.NodeServiceCapability{
			Type: &spec.NodeServiceCapability_Rpc{Rpc: &spec.NodeServiceCapability_RPC{Type: rpc}},
		})
	}
	return reply, nil
}

// canonical checks a path of a request, and resolves it without touching its mount.
func canonical(field, path string) (string, error) {
	if !filepath.IsAbs(path) {
		return "", errs.Invalidf("%s must be an absolute path", field)
	}
	return mountd.Canonical(path)
}

// NodeStageVolume implements spec.NodeServer. Drives are not staged: each pod gets
// a mount of its own, with a token for exactly its subtree and mode.
func (d *driver) NodeStageVolume(ctx context.Context, req *spec.NodeStageVolumeRequest) (*spec.NodeStageVolumeResponse, error) {
	dir, err := canonical("staging_target_path", req.StagingTargetPath)
	if err != nil {
		return nil, err
	} else if req.VolumeCapability == nil {
		return nil, missing("volume_capability")
	}
	t, err := d.find(ctx, req.VolumeId)
	if err == nil {
		err = t.check(req.VolumeCapability)
	}
	if err == nil && t.drive == "" {
		err = d.stageVolume(ctx, t.volume, dir, req.VolumeCapability)
	}
	return &spec.NodeStageVolumeResponse{}, err
}

// NodeUnstageVolume implements spec.NodeServer.
func (d *driver) NodeUnstageVolume(ctx context.Context, req *spec.NodeUnstageVolumeRequest) (*spec.NodeUnstageVolumeResponse, error) {
	dir, err := canonical("staging_target_path", req.StagingTargetPath)
	if err != nil {
		return nil, err
	}
	t, err := parseID(req.VolumeId)
	if err == nil && t.drive == "" {
		err = d.unstageVolume(ctx, t.volume, dir)
	}
	return &spec.NodeUnstageVolumeResponse{}, err
}

// NodePublishVolume implements spec.NodeServer.
func (d *driver) NodePublishVolume(ctx context.Context, req *spec.NodePublishVolumeRequest) (*spec.NodePublishVolumeResponse, error) {
	dir, err := canonical("target_path", req.TargetPath)
	if err != nil {
		return nil, err
	} else if req.VolumeCapability == nil {
		return nil, missing("volume_capability")
	}
	t, err := parseID(req.VolumeId)
	if err == nil {
		err = t.check(req.VolumeCapability)
	}
	if err != nil {
		return nil, err
	}
	gid, err := fsGroup(req)
	if err != nil {
		return nil, err
	}
	if req.VolumeCapability.GetAccessMode().GetMode() == spec.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER {
		key := "the single writer of " + req.VolumeId // calls for different targets run at once
		if err := d.claim(key); err != nil {
			return nil, err
		}
		defer d.busy.Delete(key)
		if err := d.reserveWriter(req.VolumeId, dir); err != nil {
			return nil, err
		}
	}
	if t.drive == "" {
		return &spec.NodePublishVolumeResponse{}, d.publishVolume(ctx, t.volume, dir, gid, req)
	}
	err = d.mountDrive(ctx, t.drive, dir, req)
	if err == nil && gid != noGroup {
		err = d.groupDrive(ctx, t, dir, gid)
	}
	return &spec.NodePublishVolumeResponse{}, err
}

// NodeUnpublishVolume implements spec.NodeServer.
func (d *driver) NodeUnpublishVolume(ctx context.Context, req *spec.NodeUnpublishVolumeRequest) (*spec.NodeUnpublishVolumeResponse, error) {
	dir, err := canonical("target_path", req.TargetPath)
	if err != nil {
		return nil, err
	}
	if err := d.unmountDrive(ctx, dir); err != nil {
		return nil, err
	}
	if err := unmount(dir); err != nil {
		return nil, err
	}
	if err := d.releaseWriter(req.VolumeId, dir); err != nil {
		return nil, err
	}
	if err := os.Remove(dir); !errors.Is(err, fs.ErrNotExist) {
		return &spec.NodeUnpublishVolumeResponse{}, err
	}
	return &spec.NodeUnpublishVolumeResponse{}, nil
}

// unmount removes the mount at path, if there is one.
func unmount(path string) error {
	if _, mounted, err := procfs.MountAt(path); err != nil || !mounted {
		return err
	}
	return mountd.Unmount(path, 0)
}

// published resolves the volume_path of a request. errs.NotExist: nothing is mounted there.
func published(id, path string) (t target, dir string, err error) {
	if path == "" {
		return t, "", missing("volume_path")
	}
	if t, err = parseID(id); err != nil {
		return t, "", err
	}
	if dir, err = mountd.Canonical(path); err != nil {
		return t, "", err
	}
	if _, mounted, err := procfs.MountAt(dir); err != nil || mounted {
		return t, dir, err
	}
	return t, "", errs.E("", errs.NotExist, id+" is not mounted at "+path, nil)
}

// NodeGetVolumeStats implements spec.NodeServer.
func (d *driver) NodeGetVolumeStats(ctx context.Context, req *spec.NodeGetVolumeStatsRequest) (*spec.NodeGetVolumeStatsResponse, error) {
	t, dir, err := published(req.VolumeId, req.VolumePath)
	if err != nil {
		return nil, err
	}
	if a, err := d.Volumes.Get(t.volume); err == nil && a.Dir == "" {
		v, err := d.Volumes.Catalog.Get(ctx, t.volume)
		if err != nil {
			return nil, err
		}
		return &spec.NodeGetVolumeStatsResponse{Usage: []*spec.VolumeUsage{{Unit: spec.VolumeUsage_BYTES, Total: int64(v.Spec.Size)}}}, nil
	}
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return nil, errs.E("statfs", errs.IO, dir, err)
	}
	return &spec.NodeGetVolumeStatsResponse{Usage: []*spec.VolumeUsage{
		{Unit: spec.VolumeUsage_BYTES, Total: int64(st.Blocks) * st.Bsize, Available: int64(st.Bavail) * st.Bsize, Used: int64(st.Blocks-st.Bfree) * st.Bsize},
		{Unit: spec.VolumeUsage_INODES, Total: int64(st.Files), Available: int64(st.Ffree), Used: int64(st.Files - st.Ffree)},
	}}, nil
}

// NodeExpandVolume implements spec.NodeServer. The volume's daemon grows the device
// and its filesystem by itself; this waits for it.
func (d *driver) NodeExpandVolume(ctx context.Context, req *spec.NodeExpandVolumeRequest) (*spec.NodeExpandVolumeResponse, error) {
	t, _, err := published(req.VolumeId, req.VolumePath)
	if err != nil || t.drive != "" {
		return &spec.NodeExpandVolumeResponse{}, err
	}
	v, err := d.Volumes.Catalog.Await(ctx, t.volume, func(v *volumes.Volume) bool {
		return v.Status.Holder == nil || v.Status.Holder.Size >= v.Spec.Size
	})
	switch {
	case err != nil:
		return nil, err
	case v.Status.Holder == nil || v.Status.Holder.Name != nodePrefix+d.Node:
		return nil, errs.E("", errs.Busy, "this node no longer holds volume "+v.Name, nil)
	case v.Status.Holder.ResizeError != "":
		return nil, errs.E("", errs.Busy, v.Status.Holder.ResizeError, nil)
	case v.Spec.Size < uint64(req.CapacityRange.GetRequiredBytes()):
		return nil, errs.E("", errs.Range, "volume "+v.Name+" has not been expanded by the controller", nil)
	}
	return &spec.NodeExpandVolumeResponse{CapacityBytes: int64(v.Spec.Size)}, nil
}
