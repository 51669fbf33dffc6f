package csi

import (
	"cmp"
	"context"
	"fmt"

	spec "github.com/container-storage-interface/spec/lib/go/csi"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// sourceLabel has the sourceID of a volume.
const sourceLabel = "csi-source"

// sourceID returns the ID of the snapshot or volume that a request starts from, or "".
func sourceID(req *spec.CreateVolumeRequest) string {
	return cmp.Or(req.VolumeContentSource.GetSnapshot().GetSnapshotId(), req.VolumeContentSource.GetVolume().GetVolumeId())
}

func errOtherSource(t target) error {
	return errs.E("", errs.Exist, t.id()+" already exists, and was not made from this source", nil)
}

// capacity returns the size of a volume or the quota of a drive.
func (d *driver) capacity(ctx context.Context, t target) (uint64, error) {
	if t.drive != "" {
		info, err := d.findDrive(ctx, t.drive)
		if err != nil {
			return 0, err
		}
		return d.quota(ctx, info)
	}
	v, err := d.Volumes.Catalog.Get(ctx, t.volume)
	if err != nil {
		return 0, err
	}
	return v.Spec.Size, nil
}

// source is what a new drive or volume is forked from.
type source struct {
	target
	path string // see subtreeOf
}

func (d *driver) findSource(ctx context.Context, req *spec.CreateVolumeRequest) (from source, err error) {
	if req.VolumeContentSource.GetSnapshot() == nil {
		if from.target, err = d.find(ctx, sourceID(req)); err == nil {
			from.path, err = d.subtreeOf(ctx, sourceID(req))
		}
		return from, err
	}
	s, err := d.findSnapshot(ctx, sourceID(req))
	if err != nil {
		return from, err
	} else if !s.Ready {
		return from, errs.E("", errs.Again, "snapshot "+s.ID+" is being created or deleted", nil)
	}
	if from = (source{s.fork(), s.Path}); from.path == "" {
		from.path, err = d.subtreeOf(ctx, s.Source)
	}
	return from, err
}

// planClone returns what to fork for t, and a size that is at least the source's.
func (d *driver) planClone(ctx context.Context, t target, size uint64, req *spec.CreateVolumeRequest) (source, uint64, error) {
	source, err := d.findSource(ctx, req)
	if err != nil {
		return source, 0, err
	}
	if (source.drive == "") != (t.drive == "") {
		return source, 0, errs.Invalidf("drives and volumes cannot be made from each other; use the storage class of the source")
	}
	least, err := d.capacity(ctx, source.target)
	if size = max(size, least); err == nil && !within(size, req.CapacityRange) {
		err = errs.E("", errs.Range, fmt.Sprintf("the source has %d bytes", least), nil).WithHint("request at least that capacity")
	}
	return source, size, err
}

func (d *driver) cloneVolume(ctx context.Context, t target, size uint64, req *spec.CreateVolumeRequest) (uint64, error) {
	source, size, err := d.planClone(ctx, t, size, req)
	if err != nil {
		return 0, err
	}
	m := volumes.Meta{CreatedBy: Name, Labels: map[string]string{sourceLabel: sourceID(req)}}
	v, _, err := d.Volumes.Catalog.Fork(ctx, source.volume, t.volume, volumes.ForkOptions{Meta: m, MinSize: size})
	if err != nil {
		return 0, err
	}
	return v.Spec.Size, nil
}

// cloneDrive completes the receipt last, because a fork starts with the quota of its source.
func (d *driver) cloneDrive(ctx context.Context, t target, size, files uint64, req *spec.CreateVolumeRequest) (uint64, error) {
	r, err := d.loadReceipt(ctx, t.drive)
	if err != nil {
		return 0, err
	}
	info, err := d.findDrive(ctx, t.drive)
	switch {
	case errs.Is(err, errs.NotExist):
		info, err = d.forkDrive(ctx, t, size, &r, req)
	case err != nil:
	case r.Source != sourceID(req) || r.Drive != 0 && r.Drive != info.ID:
		return 0, errOtherSource(t)
	case r.Drive == info.ID:
		return d.quota(ctx, info)
	}
	if err != nil {
		return 0, err
	}
	inherited, err := d.quota(ctx, info)
	size = max(size, inherited)
	if err == nil {
		err = setQuota(ctx, d.Meta, info, size, &files)
	}
	if err != nil {
		return 0, err
	}
	return size, d.saveReceipt(ctx, t.drive, &r, info.ID)
}

func (d *driver) forkDrive(ctx context.Context, t target, size uint64, r *receipt, req *spec.CreateVolumeRequest) (meta.DriveInfo, error) {
	source, _, err := d.planClone(ctx, t, size, req)
	if err != nil {
		return meta.DriveInfo{}, err
	}
	r.Source = sourceID(req)
	if r.Path, err = narrower(source.path, req.Parameters); err != nil {
		return meta.DriveInfo{}, err
	}
	if err := d.saveReceipt(ctx, t.drive, r, 0); err != nil {
		return meta.DriveInfo{}, err
	}
	return d.Meta.Fork(ctx, source.drive, t.drive)
}
