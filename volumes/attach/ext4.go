package attach

import (
	"context"
	"os"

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
	zeroed   bool // unused inode tables are known to be holes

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
	e.zeroed = !status.RawWritten
	blank, err := e.disk.Blank(ctx)
	if err != nil {
		return err
	}
	// What a user wrote to the raw device is never formatted.
	unformatted := status.FilesystemSize == 0 && (blank || !status.RawWritten)
	if unformatted && !blank {
		if err := checkUnused(ctx, e.disk); err != nil {
			return err
		}
	}
	tooSmall, err := e.tooSmall(ctx)
	switch {
	case err != nil:
		return err
	case e.readOnly:
		return e.startReadOnly(ctx, unformatted, tooSmall)
	case tooSmall:
		return e.growAndMount(ctx)
	case unformatted:
		if err := e.format(ctx, blank); err != nil {
			return err
		}
	}
	return e.firstMount()
}

func (e *ext4) format(ctx context.Context, blank bool) error {
	if !blank { // an earlier attempt was interrupted
		if err := e.disk.Discard(ctx, 0, e.disk.Size()); err != nil {
			return err
		}
	}
	if err := e.mkfs(); err != nil {
		return err
	}
	return e.disk.CommitFilesystem(ctx)
}

func (e *ext4) mkfs() error {
	if _, err := run("mkfs.ext4", append(MkfsOptions(), e.device)...); err != nil {
		return err
	}
	return RemoveLostFound(e.device)
}

// RemoveLostFound removes an empty lost+found from a filesystem that is not mounted. Programs such as
// initdb refuse a directory with any entry, and e2fsck creates that one again when it needs it.
func RemoveLostFound(device string) error {
	_, err := run("debugfs", "-w", "-R", "rmdir /lost+found", device) // succeeds, and changes nothing, if it has entries
	return err
}

// SetRootXattr gives the root of a filesystem that is not mounted an extended attribute.
func SetRootXattr(device, name string) error {
	_, err := run("debugfs", "-w", "-R", "ea_set / "+name+" 1", device)
	return err
}

func (e *ext4) firstMount() error {
	if err := e.mount(); err != nil {
		return errs.E("", errs.IO, "cannot mount the volume as ext4", err).WithHint("attach it with --raw --read-only to examine it")
	}
	return nil
}

func (e *ext4) mount() error {
	options := "nosuid,nodev,errors=remount-ro"
	if e.readOnly {
		options += ",ro"
	} else {
		options += ",discard"
	}
	if e.zeroed {
		options += ",noinit_itable"
	}
	_, err := run("mount", "-t", "ext4", "-o", options, e.device, e.dir)
	return err
}
