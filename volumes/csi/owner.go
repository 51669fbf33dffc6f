package csi

import (
	"context"
	"regexp"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/internal/record"
)

// Kubernetes also calls DeleteVolume for PersistentVolumes that were written by hand,
// so the driver must know what it has created. A volume says so in Meta.CreatedBy.
// A drive has a receipt.

const receiptPrefix = "csi-drive/all/"

// receipt is the record of a drive that CreateVolume made. It is stored before the drive.
type receipt struct {
	Drive  meta.DriveID `json:"drive"`            // never reused, unlike the name; 0 until the drive exists
	Source string       `json:"source,omitempty"` // see sourceID
	Path   string       `json:"path,omitempty"`   // the drivePath; "" if an earlier driver stored it

	revision uint64 // 0 if there is no record
}

// generatedName matches the names that csi-provisioner and newTarget generate.
var generatedName = regexp.MustCompile(`^(pvc-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|csi-[0-9a-f]{32})$`)

func (d *driver) loadReceipt(ctx context.Context, name string) (receipt, error) {
	rec, _, err := record.Get(ctx, d.Meta, receiptPrefix+name)
	r := receipt{revision: rec.Revision}
	if r.revision != 0 {
		err = record.Decode("", rec, &r)
	}
	return r, err
}

// saveReceipt makes r name a drive, unless its record has changed since it was read.
func (d *driver) saveReceipt(ctx context.Context, name string, r *receipt, drive meta.DriveID) error {
	r.Drive = drive
	return record.Put(ctx, d.Meta, receiptPrefix+name, r, &r.revision)
}

// provisionDrive returns the drive of that name, which it creates if there is none,
// and whether this or an earlier call has created it.
func (d *driver) provisionDrive(ctx context.Context, name, path string) (info meta.DriveInfo, ours bool, err error) {
	r, err := d.loadReceipt(ctx, name)
	if err != nil {
		return info, false, err
	}
	info, err = d.findDrive(ctx, name)
	interrupted := r.revision != 0 && r.Drive == 0
	switch {
	case errs.Is(err, errs.NotExist):
		r.Source, r.Path = "", path
		err = d.saveReceipt(ctx, name, &r, 0)
	case err == nil && r.Source != "":
		return info, false, errOtherSource(target{drive: name})
	case err == nil && !interrupted && r.Drive != info.ID:
		return info, r.revision == 0 && generatedName.MatchString(name), nil
	}
	if err == nil {
		err = d.Meta.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: name, IfNotExists: true}, &info)
	}
	if err == nil && r.Drive == 0 {
		err = d.saveReceipt(ctx, name, &r, info.ID)
	}
	return info, err == nil, err
}

// provisioned reports whether CreateVolume made a drive. Drivers before receipts left
// two marks: a generated name, and the claim's size as the quota.
func (d *driver) provisioned(ctx context.Context, info meta.DriveInfo, r receipt) (bool, error) {
	if r.revision != 0 || !generatedName.MatchString(info.Name) {
		return r.Drive == info.ID, nil
	}
	quota, err := d.quota(ctx, info)
	return quota != 0, err
}

// checkProvisioned returns errs.Refused unless t is a handle that CreateVolume returned
// for the drive that now has its name, and errs.NotExist if there is no such drive.
// It returns the name's receipt also then. Without an error, the receipt names the drive, even if it has no record.
func (d *driver) checkProvisioned(ctx context.Context, t target) (receipt, error) {
	r, err := d.loadReceipt(ctx, t.drive)
	if err != nil {
		return r, err
	}
	info, err := d.findDrive(ctx, t.drive)
	if err != nil {
		return r, err
	}
	ours, err := d.provisioned(ctx, info, r)
	if err == nil && (!ours || t.alias) {
		err = errNotOurs("drive", t.drive)
	}
	r.Drive = info.ID
	return r, err
}

func (d *driver) deleteDrive(ctx context.Context, t target) error {
	r, err := d.checkProvisioned(ctx, t)
	if err == nil {
		err = d.kubernetes.checkUnwanted(ctx, t.id())
	}
	if err == nil { // refused while the drive is mounted
		err = d.Meta.DeleteDrive(ctx, meta.DriveCall{Name: t.drive, Only: r.Drive})
	}
	if err = ignoreNotExist(err); err != nil || r.revision == 0 || t.alias {
		return err
	}
	return record.Delete(ctx, d.Meta, receiptPrefix+t.drive, r.revision)
}

func (d *driver) deleteVolume(ctx context.Context, t target) error {
	v, err := d.Volumes.Catalog.Get(ctx, t.volume)
	if err != nil {
		return err
	}
	if v.Meta.CreatedBy != Name {
		return errNotOurs("volume", v.Name)
	}
	if err := d.kubernetes.checkUnwanted(ctx, t.id()); err != nil {
		return err
	}
	_, err = d.Volumes.Catalog.DeleteUnused(ctx, v)
	return err
}

func errNotOurs(kind, name string) error {
	return errs.E("", errs.Refused, kind+" "+name+" was not created for this PersistentVolume, so it is kept", nil).
		WithHint("set the persistentVolumeReclaimPolicy to Retain; to delete the data, run `agentdrive " + kind + " delete`")
}
