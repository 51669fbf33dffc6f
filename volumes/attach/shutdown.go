package attach

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/retry"
)

const fenceInterval = 200 * time.Millisecond

// The ioctl that shuts ext4 down, and its mode that writes nothing back.
const (
	ext4Shutdown   = 0x8004587d
	ext4NoLogFlush = 2
)

// ShutDown makes the kernel stop serving what it has cached of a loop device, and of the
// filesystem at dir unless that is "". All mounts of the filesystem then return errors.
// A daemon must not call it itself: see Host.ShutDownArgs.
func ShutDown(device, dir string) error {
	var failed error
	if dir != "" {
		failed = shutDownExt4(device, dir)
	}
	f, err := os.Open(device)
	if err != nil {
		return errors.Join(failed, err)
	}
	defer f.Close()
	return errors.Join(failed, unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0))
}

func shutDownExt4(device, dir string) error {
	root, err := openRoot(device, dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, ext4NoLogFlush)
}

// shutDownWhenFenced keeps cached pages from returning data that the next holder has overwritten.
// It goes by the session: a record can also lose its holder in a recovery, which is no fence.
func (d *server) shutDownWhenFenced(ctx context.Context, h *Host, a Attachment) {
	for !d.disk.Fenced() {
		if retry.Sleep(ctx, fenceInterval) != nil {
			return
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := h.shutDown(a); err != nil {
		d.log.Error("cannot shut the fenced volume down; cached data stays readable until it is detached", "err", err)
	}
}

// shutDown does nothing unless the attachment has a loop device.
func (h *Host) shutDown(a Attachment) error {
	if h.ShutDownArgs == nil || a.Device == "" || backingFile(a.Device) != h.file(a.Ref, ".img") {
		return nil
	}
	_, err := run("/proc/self/exe", slices.Concat(h.ShutDownArgs, []string{a.Device, a.Dir})...)
	return err
}
