package attach

import (
	"context"
	"errors"
	"slices"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Present reports whether the kernel has what the attachment says: its loop device
// and, in the caller's mount namespace, its mount.
func (h *Host) Present(a Attachment) bool {
	if a.Socket != "" {
		return true
	}
	return backingFile(a.Device) == h.file(a.Ref, ".img") && (a.Dir == "" || mountedAt(a.Device, a.Dir))
}

// reattach repeats the request of a running daemon. Someone may have unmounted the
// filesystem or removed the device since. It returns false if the daemon has died, and
// after detaching a volume that nothing uses any more.
func (h *Host) reattach(ctx context.Context, a Attachment) (attached bool, err error) {
	if err := h.Check(ctx, a.Ref); errors.Is(err, errDied) {
		return false, nil
	} else if errs.Is(err, errs.IO) {
		// The daemon learns of lost writes before it learns why. Without the record, the daemon's error stands.
		if why, _ := h.recordedFailure(ctx, a); why == takenOver {
			err = errFailed(a, why)
		}
		return true, err
	} else if err != nil {
		return true, err
	}
	if a, err = h.Get(a.Ref); err != nil { // the daemon may have been starting
		return true, err
	}
	if h.Present(a) {
		return true, h.checkUsable(ctx, a)
	}
	if a.Dir == "" || backingFile(a.Device) != h.file(a.Ref, ".img") || !filesystemActive(a.Device) {
		_, err := h.Detach(ctx, a.Ref, Clean)
		return false, err
	}
	mounts := procfs.MountsFrom(a.Device)
	if slices.ContainsFunc(mounts, func(s procfs.Sighting) bool { return s.Dir == a.Dir }) {
		return true, errs.E("", errs.Busy, "volume "+a.Name+" is attached, but not visible at "+a.Dir, errHeld(a.Device, mounts)).
			WithHint("unmount what covers it, or what another mount namespace has of it")
	}
	// A bind mount or an open file has kept the filesystem alive.
	if err := prepareMountPoint(a.Dir); err != nil {
		return true, err
	}
	e := &ext4{loop: &loop{device: a.Device}, dir: a.Dir, readOnly: a.ReadOnly}
	return true, e.mount()
}

// checkUsable returns errs.IO if the kernel or the record shows a failure. It leaves
// out a tenant's volume: its workload may be running, and Check decides when that must end.
func (h *Host) checkUsable(ctx context.Context, a Attachment) error {
	if a.Tenant != "" {
		return nil
	}
	if why := h.kernelFailure(a); why != "" {
		return errFailed(a, why)
	}
	why, err := h.recordedFailure(ctx, a)
	if why != "" {
		return errFailed(a, why)
	}
	return err
}

const takenOver = "it was taken over, or the cluster has forgotten this holder"

// recordedFailure returns the failure of this holder that the volume's record shows, or "".
func (h *Host) recordedFailure(ctx context.Context, a Attachment) (string, error) {
	if h.Catalog == nil {
		return "", nil
	}
	v, err := h.Catalog.Get(ctx, a.Ref)
	if err != nil {
		return "", err
	}
	if holder := v.Status.Holder; holder != nil && holder.Token == a.Token {
		return holder.Failure, nil
	}
	return takenOver, nil
}

func errFailed(a Attachment, why string) error {
	return errs.E("", errs.IO, "volume "+a.Name+" has failed: "+why, nil).WithHint("detach it and attach it again")
}
