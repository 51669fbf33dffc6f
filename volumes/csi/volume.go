package csi

import (
	"context"
	"errors"
	"os"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

func (d *driver) stageVolume(ctx context.Context, ref volumes.Ref, dir string, c *spec.VolumeCapability) error {
	r := attach.Request{Ref: ref, ReadOnly: readOnly(c), Tenant: nodePrefix + d.Node}
	if c.GetBlock() == nil {
		r.Dir = dir
	}
	a, works, err := d.attachment(ctx, ref)
	switch {
	case err != nil:
		return err
	case !works:
		if err := d.detach(ctx, ref, attach.Force); err != nil {
			return err
		}
	case a.Tenant == r.Tenant && a.Request != r:
		return errs.E("", errs.Exist, "volume "+ref.Name+" is already staged in another way", nil)
	}
	_, err = d.Volumes.Attach(ctx, r)
	return err
}

// attachment reports whether a volume is attached to this node, and has neither failed nor
// been fenced. It asks the servers, since the daemon may not know of a fence yet.
func (d *driver) attachment(ctx context.Context, ref volumes.Ref) (a attach.Attachment, works bool, err error) {
	if a, err = d.Volumes.Get(ref); err != nil || a.Pid == 0 {
		return a, false, ignoreNotExist(err)
	}
	v, err := d.Volumes.Catalog.Get(ctx, ref)
	if err != nil || v.Status.Holder == nil || v.Status.Holder.Token != a.Token {
		return a, false, err
	}
	return a, !errs.Is(d.Volumes.Check(ctx, ref), errs.IO), nil
}

// workingAttachment stages a volume again if needed. The kubelet does not: it takes a volume
// for staged as long as any pod on the node wants it, also across a fence.
func (d *driver) workingAttachment(ctx context.Context, ref volumes.Ref, target string, req *spec.NodePublishVolumeRequest) (attach.Attachment, error) {
	a, works, err := d.attachment(ctx, ref)
	if works || err != nil {
		return a, err
	}
	if _, mounted, err := procfs.MountAt(target); err != nil {
		return a, err
	} else if mounted { // a fenced pod must not take the volume back
		return a, errs.E("", errs.Busy, "volume "+ref.Name+" has failed or was taken from this pod", nil).WithHint("create the pod again")
	}
	dir, err := canonical("staging_target_path", req.StagingTargetPath)
	if err != nil {
		return a, err
	}
	if err := d.claim(req.VolumeId); err != nil {
		return a, err
	}
	defer d.busy.Delete(req.VolumeId)
	if err := d.stageVolume(ctx, ref, dir, req.VolumeCapability); err != nil {
		return a, err
	}
	return d.Volumes.Get(ref)
}

func (d *driver) unstageVolume(ctx context.Context, ref volumes.Ref, dir string) error {
	a, err := d.Volumes.Get(ref)
	if err != nil || a.Tenant != nodePrefix+d.Node || a.Dir != "" && a.Dir != dir {
		return ignoreNotExist(err)
	}
	return d.detach(ctx, ref, attach.Clean)
}

func (d *driver) detach(ctx context.Context, ref volumes.Ref, mode attach.DetachMode) error {
	unclean, err := d.Volumes.Detach(ctx, ref, mode)
	if unclean != "" {
		d.Log.Warn("volume was not detached cleanly; its unflushed writes are lost", "volume", ref.Name, "why", unclean)
	}
	return ignoreNotExist(err)
}

// publishVolume binds the staged filesystem or device to target.
func (d *driver) publishVolume(ctx context.Context, ref volumes.Ref, target string, gid int, req *spec.NodePublishVolumeRequest) error {
	block, ro := req.VolumeCapability.GetBlock() != nil, req.Readonly || readOnly(req.VolumeCapability)
	if req.StagingTargetPath == "" {
		return errs.E("", errs.Busy, "volume "+ref.Name+" must be staged first, and needs staging_target_path", nil)
	}
	a, err := d.workingAttachment(ctx, ref, target, req)
	if err != nil {
		return err
	}
	source := a.Dir
	if block {
		source = a.Device
	}
	switch {
	case a.Tenant != nodePrefix+d.Node || block != (a.Dir == ""):
		return errs.E("", errs.Busy, "volume "+ref.Name+" is not staged for this use", nil)
	case !d.Volumes.Present(a): // the pod would write to the node's disk
		return errs.E("", errs.Busy, "volume "+ref.Name+" was unmounted on the node; it must be staged again", nil)
	case block && ro && !a.ReadOnly: // a read-only bind mount does not protect a device
		return errs.Invalidf("a block volume cannot be published read-only while it is staged for writing")
	}
	if _, mounted, err := procfs.MountAt(target); err != nil {
		return err
	} else if mounted {
		return checkBound(source, target, !block && (ro || a.ReadOnly))
	}
	if gid != noGroup && !a.ReadOnly {
		if err := groupVolume(source, gid); err != nil {
			return errs.E("", errs.IO, "cannot apply fsGroup to volume "+ref.Name, err)
		}
	}
	if block {
		err = os.WriteFile(target, nil, 0o600)
	} else {
		err = os.MkdirAll(target, 0o750)
	}
	if err != nil {
		return err
	}
	return bind(source, target, ro && !block)
}

// bind sets the flag before it attaches the mount: a later change would not
// propagate to the host, and a crash could leave the target writable.
func bind(source, target string, ro bool) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return errs.E("bind", errs.IO, source, err)
	}
	defer unix.Close(tree)
	if ro {
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if err != nil {
		return errs.E("bind", errs.IO, target, err)
	}
	return nil
}

// checkBound returns errs.Exist unless target is the mount that a request asks for.
func checkBound(source, target string, ro bool) error {
	from, fromErr := os.Stat(source)
	to, toErr := os.Stat(target)
	var st unix.Statfs_t
	if err := errors.Join(fromErr, toErr, unix.Statfs(target, &st)); err != nil {
		return err
	}
	if !os.SameFile(from, to) || to.IsDir() && ro != (st.Flags&unix.ST_RDONLY != 0) {
		return errs.E("", errs.Exist, target+" is already published in another way", nil)
	}
	return nil
}
