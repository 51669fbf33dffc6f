package attach

import (
	"context"
	"errors"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// MkfsOptions are the options of mkfs.ext4 for a volume that reads as zeros. Inode
// tables and the journal are not written, so an empty filesystem stores little.
func MkfsOptions() []string {
	return []string{"-q", "-F", "-b", "4096", "-m", "0", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1"}
}

// ext4 is the frontend for a mounted filesystem.
type ext4 struct {
	*loop
	disk     *volumes.Disk
	dir      string
	readOnly bool

	usualReserved string // see refuseNewData
}

func prepareMountPoint(dir string) error {
	if _, mounted, err := procfs.MountAt(dir); err != nil {
		return err
	} else if mounted {
		return errs.E("", errs.Busy, dir+" is already a mount point", nil).WithHint("choose another directory")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return errs.E("", errs.IO, "", err).WithHint("choose an empty or new directory")
	}
	entries, err := os.ReadDir(dir)
	if len(entries) > 0 {
		return errs.E("", errs.NotEmpty, dir+" is not empty", nil).WithHint("a mount would hide its files; choose an empty or new directory")
	}
	return err
}

// start creates or enlarges the filesystem if needed, and mounts it.
func (e *ext4) start(ctx context.Context) error {
	status := e.disk.Volume().Status
	if status.FilesystemSize == 0 {
		if err := e.format(ctx, status.RawWritten); err != nil {
			return err
		}
	}
	tooSmall := status.FilesystemSize != 0 && status.FilesystemSize < e.disk.Size() && !e.readOnly
	if tooSmall && !canResizeOnline() {
		if err := e.growOffline(ctx); err != nil {
			return err
		}
		tooSmall = false
	}
	if err := e.mount(); err != nil {
		return errs.E("", errs.IO, "cannot mount the volume as ext4", err).WithHint("attach it with --raw --read-only to examine it")
	}
	if tooSmall { // the files stay usable if this fails
		return e.disk.ReportResize(ctx, e.fillDevice(ctx))
	}
	return nil
}

// format never overwrites what a user wrote to the raw device.
func (e *ext4) format(ctx context.Context, rawWritten bool) error {
	blank, err := e.disk.Blank(ctx)
	if err != nil || !blank && rawWritten {
		return err
	}
	if !blank { // an earlier attempt was interrupted
		if err := e.disk.Discard(ctx, 0, e.disk.Size()); err != nil {
			return err
		}
	}
	if _, err := run("mkfs.ext4", append(MkfsOptions(), e.device)...); err != nil {
		return err
	}
	return e.disk.CommitFilesystem(ctx)
}

func (e *ext4) mount() error {
	options := "nosuid,nodev,discard,errors=remount-ro"
	if e.readOnly {
		options += ",ro"
	}
	_, err := run("mount", "-t", "ext4", "-o", options, e.device, e.dir)
	return err
}

// canResizeOnline reports whether we have the capability that Linux requires for
// resizing a mounted ext4 filesystem. Containers often lack it.
func canResizeOnline() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

func (e *ext4) grow(ctx context.Context) error {
	switch err := e.loop.grow(ctx); {
	case err != nil:
		return err
	case e.readOnly:
		return errors.New("the filesystem is mounted read-only; it grows at the next read-write attach")
	case !canResizeOnline():
		return errors.New("growing a mounted filesystem needs CAP_SYS_RESOURCE on its host; it grows at the next attach")
	}
	return e.fillDevice(ctx)
}

func (e *ext4) growOffline(ctx context.Context) error {
	const errorsCorrected = 1
	if _, err := run("e2fsck", "-f", "-p", e.device); err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != errorsCorrected {
			return errs.E("", errs.IO, "", err).WithHint("attach the volume with --read-only to copy its files, or with --raw to run e2fsck")
		}
	}
	return e.fillDevice(ctx)
}

func (e *ext4) fillDevice(ctx context.Context) error {
	if _, err := run("resize2fs", e.device); err != nil {
		return err
	}
	if mountedAt(e.device, e.dir) {
		if _, err := run("sync", "--file-system", e.dir); err != nil {
			return err
		}
	}
	return e.disk.CommitFilesystem(ctx)
}
