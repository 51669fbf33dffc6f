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
	v, err := d.Volumes.Catalog.Get(ctx, ref)
	if err != nil {
		return err
	}
	switch a, err := d.Volumes.Get(ref); {
	case err != nil && !errs.Is(err, errs.NotExist):
		return err
	case err != nil:
	case a.Pid == 0 || v.Status.Holder == nil || v.Status.Holder.Token != a.Token: // dead or fenced
		if err := d.detach(ctx, a, attach.Force); err != nil {
			return err
		}
	case a.Tenant == r.Tenant && a.Request != r:
		return errs.E("", errs.Exist, "volume "+ref.Name+" is already staged in another way", nil)
	}
	_, err = d.Volumes.Attach(ctx, r)
	return err
}

func (d *driver) unstageVolume(ctx context.Context, ref volumes.Ref, dir string) error {
	a, err := d.Volumes.Get(ref)
	if err != nil || a.Tenant != nodePrefix+d.Node || a.Dir != "" && a.Dir != dir {
		return ignoreNotExist(err)
	}
	return d.detach(ctx, a, attach.Clean)
}

func (d *driver) detach(ctx context.Context, a attach.Attachment, mode attach.DetachMode) error {
	unclean, err := d.Volumes.Detach(ctx, a.Ref, mode)
	if unclean != "" {
		d.Log.Warn("volume was not detached cleanly; its unflushed writes are lost", "volume", a.Name, "why", unclean)
	}
	return ignoreNotExist(err)
}

// publishVolume binds the staged filesystem or device to target.
func (d *driver) publishVolume(ref volumes.Ref, target string, gid int, req *spec.NodePublishVolumeRequest) error {
	block, ro := req.VolumeCapability.GetBlock() != nil, req.Readonly || readOnly(req.VolumeCapability)
	a, err := d.Volumes.Get(ref)
	if ignoreNotExist(err) != nil {
		return err
	}
	source := a.Dir
	if block {
		source = a.Device
	}
	switch {
	case req.StagingTargetPath == "" || a.Pid == 0 || a.Tenant != nodePrefix+d.Node || block != (a.Dir == ""):
		return errs.E("", errs.Busy, "volume "+ref.Name+" is not staged for this use, or its daemon has died", nil)
	case !d.Volumes.Present(a): // the pod would write to the node's disk
		return errs.E("", errs.Busy, "volume "+ref.Name+" was unmounted on the node; it must be staged again", nil)
	case block && ro && !a.ReadOnly: // a read-only bind mount does not protect a device
		return invalid("a block volume cannot be published read-only while it is staged for writing")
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
