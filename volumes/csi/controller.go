package csi

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

const (
	mib               = 1 << 20
	defaultVolumeSize = 1 << 30
)

// ControllerGetCapabilities implements spec.ControllerServer.
func (d *driver) ControllerGetCapabilities(context.Context, *spec.ControllerGetCapabilitiesRequest) (*spec.ControllerGetCapabilitiesResponse, error) {
	reply := new(spec.ControllerGetCapabilitiesResponse)
	for _, rpc := range []spec.ControllerServiceCapability_RPC_Type{
		spec.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME, spec.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		spec.ControllerServiceCapability_RPC_EXPAND_VOLUME, spec.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		spec.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT, spec.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		spec.ControllerServiceCapability_RPC_CLONE_VOLUME,
	} {
		reply.Capabilities = append(reply.Capabilities, &spec.ControllerServiceCapability{
			Type: &spec.ControllerServiceCapability_Rpc{Rpc: &spec.ControllerServiceCapability_RPC{Type: rpc}},
		})
	}
	return reply, nil
}

// checkKeys refuses misspelled keys. Those with a slash belong to Kubernetes.
func checkKeys(what string, values map[string]string, known ...string) error {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if !slices.Contains(known, key) && !strings.Contains(key, "/") {
			return errs.Invalidf("unknown %s %.40q; use %s", what, key, strings.Join(known, ", "))
		}
	}
	return nil
}

// newTarget chooses what a request creates.
func newTarget(req *spec.CreateVolumeRequest) (target, error) {
	ref := volumes.Ref{Workspace: "default", Name: req.Name}
	if ref.Check() != nil {
		ref.Name = fmt.Sprintf("csi-%.16x", sha256.Sum256([]byte(req.Name)))
	}
	switch kind := strings.ToLower(req.Parameters["type"]); {
	case kind == "drive" || kind == "" && slices.ContainsFunc(req.VolumeCapabilities, multiNode):
		return target{drive: ref.Name}, checkKeys("drive parameter", req.Parameters, "type", "drivePath", "maxFiles")
	case kind == "volume" || kind == "":
		ref.Workspace = cmp.Or(req.Parameters["workspace"], ref.Workspace)
		if err := checkKeys("volume parameter", req.Parameters, "type", "workspace"); err != nil {
			return target{}, err
		}
		return target{volume: ref}, ref.Check()
	default:
		return target{}, errs.Invalidf("the parameter type is %.40q, but must be drive or volume", kind)
	}
}

func within(size uint64, r *spec.CapacityRange) bool {
	return size >= uint64(r.GetRequiredBytes()) && (r.GetLimitBytes() == 0 || size <= uint64(r.GetLimitBytes()))
}

// size chooses a capacity in a range. For a drive, 0 means no quota.
func (t target) size(r *spec.CapacityRange) (uint64, error) {
	if r.GetRequiredBytes() < 0 || r.GetLimitBytes() < 0 {
		return 0, errs.Invalidf("a capacity cannot be negative")
	}
	size, limit := uint64(r.GetRequiredBytes()), uint64(r.GetLimitBytes())
	if t.drive != "" {
		size = cmp.Or(size, limit)
	} else {
		size = cmp.Or(size, min(defaultVolumeSize, cmp.Or(limit, defaultVolumeSize))/mib*mib)
		size = max(volumes.MinSize, (size+mib-1)/mib*mib)
	}
	if !within(size, r) || t.drive == "" && size > volumes.MaxSize {
		return 0, errs.E("", errs.Range, fmt.Sprintf("no capacity fits the range from %d to %d bytes", r.GetRequiredBytes(), limit), nil).
			WithHint("a volume has whole MiB, from 8 MiB to 8 TiB")
	}
	return size, nil
}

// CreateVolume implements spec.ControllerServer.
func (d *driver) CreateVolume(ctx context.Context, req *spec.CreateVolumeRequest) (*spec.CreateVolumeResponse, error) {
	switch {
	case req.Name == "":
		return nil, missing("name")
	case len(req.VolumeCapabilities) == 0:
		return nil, missing("volume_capabilities")
	case req.VolumeContentSource != nil && sourceID(req) == "":
		return nil, missing("the ID in volume_content_source")
	case len(req.MutableParameters) > 0:
		return nil, errs.Invalidf("mutable parameters are not supported")
	}
	t, err := newTarget(req)
	if err == nil {
		err = t.check(req.VolumeCapabilities...)
	}
	if err != nil {
		return nil, err
	}
	size, err := t.size(req.CapacityRange)
	if err != nil {
		return nil, err
	}
	created := &spec.Volume{VolumeId: t.id(), ContentSource: req.VolumeContentSource}
	if t.drive == "" {
		size, err = d.createVolume(ctx, t.volume, size, req)
	} else {
		if size, err = d.createDrive(ctx, t.drive, size, req); err == nil {
			created.VolumeContext, err = d.driveContext(ctx, t.drive, req)
		}
	}
	if err == nil && !within(size, req.CapacityRange) {
		err = errs.E("", errs.Exist, fmt.Sprintf("%s already exists with %d bytes", t.id(), size), nil)
	}
	created.CapacityBytes = int64(size)
	return &spec.CreateVolumeResponse{Volume: created}, err
}

// createVolume returns the size of the volume, which may have existed.
func (d *driver) createVolume(ctx context.Context, ref volumes.Ref, size uint64, req *spec.CreateVolumeRequest) (uint64, error) {
	catalog := d.Volumes.Catalog
	v, err := catalog.Get(ctx, ref)
	if err == nil && v.Phase == volumes.PhaseReady {
		if v.Meta.Labels[sourceLabel] != sourceID(req) {
			return 0, errOtherSource(target{volume: ref})
		}
		return v.Spec.Size, nil
	} else if err == nil && v.Meta.CreatedBy != Name {
		return 0, errs.E("", errs.Exist, "someone else is creating or deleting volume "+ref.Name, nil)
	} else if err == nil { // left by an interrupted call
		_, err = catalog.DeleteUnused(ctx, v)
	}
	if err = ignoreNotExist(err); err == nil && sourceID(req) != "" {
		return d.cloneVolume(ctx, target{volume: ref}, size, req)
	} else if err == nil {
		_, err = catalog.Create(ctx, ref, volumes.Meta{CreatedBy: Name}, volumes.Spec{Size: size}, nil)
	}
	return size, err
}

// createDrive returns the quota of the drive, which may have existed.
func (d *driver) createDrive(ctx context.Context, name string, size uint64, req *spec.CreateVolumeRequest) (uint64, error) {
	parameters := req.Parameters
	files, err := strconv.ParseUint(cmp.Or(parameters["maxFiles"], "0"), 10, 64)
	if err != nil {
		return 0, errs.Invalidf("the parameter maxFiles is %.40q, but must be a number", parameters["maxFiles"])
	}
	path, err := drivePath(parameters)
	if err != nil {
		return 0, err
	}
	if sourceID(req) != "" {
		return d.cloneDrive(ctx, target{drive: name}, size, files, req)
	}
	info, ours, err := d.provisionDrive(ctx, name, path)
	if err != nil {
		return 0, err
	}
	if quota, err := d.quota(ctx, info); quota != 0 || !ours || err != nil {
		return quota, err
	}
	return size, setQuota(ctx, d.Meta, info, size, &files)
}

// setQuota keeps the limit of files if that is nil.
func setQuota(ctx context.Context, c *metaclient.Client, info meta.DriveInfo, bytes uint64, files *uint64) error {
	call := &meta.QuotaCall{Group: info.Group, Drive: info.ID, MaxBytes: &bytes, MaxFiles: files}
	return c.Leader(ctx, info.Group, meta.CallSetQuota, call, &meta.Empty{})
}

// driveContext returns the attributes of a new drive's PersistentVolume.
func (d *driver) driveContext(ctx context.Context, name string, req *spec.CreateVolumeRequest) (map[string]string, error) {
	path := req.Parameters["drivePath"]
	if sourceID(req) != "" {
		r, err := d.loadReceipt(ctx, name)
		if err != nil {
			return nil, err
		}
		if r.Path != "" && r.Path != "/" {
			path = r.Path
		}
	}
	if path == "" {
		return nil, nil
	}
	return map[string]string{"drivePath": path}, nil
}

func (d *driver) quota(ctx context.Context, info meta.DriveInfo) (uint64, error) {
	group, err := d.Meta.Group(ctx, meta.GroupCall{Group: info.Group, Drive: info.ID})
	if err != nil {
		return 0, err
	}
	for _, use := range group.Drives {
		if use.ID == info.ID {
			return use.MaxBytes, nil
		}
	}
	return 0, errs.E("", errs.Again, "drive "+info.Name+" is being created or deleted", nil)
}

// DeleteVolume implements spec.ControllerServer. It deletes only what CreateVolume made.
func (d *driver) DeleteVolume(ctx context.Context, req *spec.DeleteVolumeRequest) (*spec.DeleteVolumeResponse, error) {
	t, err := parseID(req.VolumeId)
	if err == nil && t.drive != "" {
		err = d.deleteDrive(ctx, t)
	} else if err == nil {
		err = d.deleteVolume(ctx, t)
	}
	return &spec.DeleteVolumeResponse{}, ignoreNotExist(err)
}

// ControllerPublishVolume implements spec.ControllerServer. It only checks: a node
// becomes a volume's holder when it stages it.
func (d *driver) ControllerPublishVolume(ctx context.Context, req *spec.ControllerPublishVolumeRequest) (*spec.ControllerPublishVolumeResponse, error) {
	if req.NodeId == "" || req.VolumeCapability == nil {
		return nil, errs.Invalidf("node_id and volume_capability are required")
	}
	t, err := d.find(ctx, req.VolumeId)
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(req.NodeId, nodePrefix) {
		return nil, errs.E("", errs.NotExist, fmt.Sprintf("%.200q is not a node of this driver", req.NodeId), nil)
	}
	if err := t.check(req.VolumeCapability); err != nil || t.drive != "" {
		return &spec.ControllerPublishVolumeResponse{}, err
	}
	v, err := d.Volumes.Catalog.Get(ctx, t.volume)
	if err == nil && v.Status.Holder != nil && v.Status.Holder.Name != req.NodeId {
		err = errs.E("", errs.Busy, fmt.Sprintf("volume %s is attached to %s", v.Name, v.Status.Holder), nil)
	}
	return &spec.ControllerPublishVolumeResponse{}, err
}

// ControllerUnpublishVolume implements spec.ControllerServer. It fences a node that
// has not unstaged the volume, which can then write no more.
func (d *driver) ControllerUnpublishVolume(ctx context.Context, req *spec.ControllerUnpublishVolumeRequest) (*spec.ControllerUnpublishVolumeResponse, error) {
	reply := &spec.ControllerUnpublishVolumeResponse{}
	t, err := parseID(req.VolumeId)
	if err != nil || t.drive != "" {
		return reply, nil
	}
	v, err := d.Volumes.Catalog.Get(ctx, t.volume)
	if err != nil || v.Status.Holder == nil {
		return reply, ignoreNotExist(err)
	}
	if h := v.Status.Holder; h.Name == req.NodeId || req.NodeId == "" && strings.HasPrefix(h.Name, nodePrefix) {
		d.Log.Warn("fencing a node that has not released its volume", "volume", t.id(), "holder", h.Name)
		err = d.Volumes.Catalog.Release(ctx, t.volume, h.Token)
	}
	return reply, err
}

// ValidateVolumeCapabilities implements spec.ControllerServer.
func (d *driver) ValidateVolumeCapabilities(
	ctx context.Context, req *spec.ValidateVolumeCapabilitiesRequest,
) (*spec.ValidateVolumeCapabilitiesResponse, error) {
	if len(req.VolumeCapabilities) == 0 {
		return nil, missing("volume_capabilities")
	}
	t, err := d.find(ctx, req.VolumeId)
	if err != nil {
		return nil, err
	}
	if err := t.check(req.VolumeCapabilities...); err != nil {
		return &spec.ValidateVolumeCapabilitiesResponse{Message: err.Error()}, nil
	}
	return &spec.ValidateVolumeCapabilitiesResponse{Confirmed: &spec.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: req.VolumeCapabilities}},
		nil
}

// ControllerExpandVolume implements spec.ControllerServer. It never shrinks.
func (d *driver) ControllerExpandVolume(ctx context.Context, req *spec.ControllerExpandVolumeRequest) (*spec.ControllerExpandVolumeResponse, error) {
	if req.CapacityRange.GetRequiredBytes() == 0 && req.CapacityRange.GetLimitBytes() == 0 {
		return nil, missing("capacity_range")
	}
	t, err := parseID(req.VolumeId)
	if err != nil {
		return nil, err
	}
	size, err := t.size(req.CapacityRange)
	if err != nil {
		return nil, err
	}
	if t.drive != "" {
		size, err = d.expandDrive(ctx, t.drive, size)
		return &spec.ControllerExpandVolumeResponse{CapacityBytes: int64(size)}, err
	}
	v, err := d.Volumes.Catalog.Get(ctx, t.volume)
	if err == nil && v.Spec.Size < size {
		v, err = d.Volumes.Catalog.Update(ctx, t.volume, size, nil)
	}
	if err != nil {
		return nil, err
	}
	return &spec.ControllerExpandVolumeResponse{CapacityBytes: int64(v.Spec.Size), NodeExpansionRequired: true}, nil
}

func (d *driver) expandDrive(ctx context.Context, name string, size uint64) (uint64, error) {
	info, err := d.findDrive(ctx, name)
	if err != nil {
		return 0, err
	}
	if quota, err := d.quota(ctx, info); err != nil || quota == 0 || quota >= size {
		return max(quota, size), err
	}
	return size, setQuota(ctx, d.Meta, info, size, nil)
}
