package overlays

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/loop"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/volumes/attach"
)

// format creates the sparse image that limits the size of a layer, unless the sandbox has it.
func (m *Manager) format(ctx context.Context, id string, sizeMiB int) error {
	image := m.path(id, imageName)
	if _, err := os.Stat(image); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	next := image + ".new"
	if err := os.WriteFile(next, nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(next, int64(sizeMiB)<<20); err != nil {
		return err
	}
	program, err := exec.LookPath("mkfs.ext4")
	if err != nil {
		program = "/sbin/mkfs.ext4"
	}
	// Smaller inodes have no nanoseconds. Nothing repairs the image from a spare superblock.
	cmd := exec.CommandContext(ctx, program, append(attach.MkfsOptions(), "-I", "256", "-O", "sparse_super2,^resize_inode", next)...)
	if out, err := cmd.CombinedOutput(); errors.Is(err, fs.ErrNotExist) {
		return node.NoOverlays("e2fsprogs is not installed")
	} else if err != nil {
		return errs.E("mkfs.ext4", errs.IO, strings.Join(strings.Fields(string(out)), " "), err)
	}
	return os.Rename(next, image)
}

// diskOptions return freed blocks to the host, and stop the file system at the first write that the host refuses.
const diskOptions = "noinit_itable,discard,data_err=abort,errors=remount-ro"

// openLayer makes layerLink lead to where the layer is or will be. It reports whether it had to mount the disk.
// errs.NotExist: the sandbox has neither an image nor a volume.
func (m *Manager) openLayer(ctx context.Context, id, volume string) (mounted bool, err error) {
	disk := volume
	if volume == "" {
		disk = m.path(id, diskName)
		if mounted = !isMounted(disk); mounted {
			if err := mountImage(ctx, m.path(id, imageName), disk); err != nil {
				return false, err
			}
		}
	}
	link, target := m.path(id, layerLink), filepath.Join(disk, "overlay")
	if now, _ := os.Readlink(link); now == target {
		return mounted, nil
	}
	return mounted, errors.Join(os.MkdirAll(m.path(id), 0o700), os.RemoveAll(link), os.Symlink(target, link))
}

// lockLimit bounds the wait for an earlier mount of an image to end.
const lockLimit = 10 * time.Second

func mountImage(ctx context.Context, name, point string) error {
	image, err := os.OpenFile(name, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return errNoLayer()
	} else if err != nil {
		return err
	}
	defer image.Close()
	if err := unmount(point); err != nil { // an earlier call may have been interrupted
		return err
	}
	// The loop device keeps the lock. A second mount beside a lazily unmounted one would corrupt the file system.
	ctx, cancel := context.WithTimeout(ctx, lockLimit)
	defer cancel()
	for unix.Flock(int(image.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		if retry.Sleep(ctx, 10*time.Millisecond) != nil {
			return errs.E("", errs.Busy, "the overlay's disk is still in use", nil).WithHint("try again")
		}
	}
	device, err := loop.Attach(image, unix.LO_FLAGS_DIRECT_IO)
	if err != nil {
		return node.NoOverlays(fmt.Sprintf("it has no loop device (%v)", err))
	}
	defer device.Close()
	if err := os.MkdirAll(point, 0o700); err != nil {
		return err
	}
	return os.NewSyscallError("mount the overlay's disk", unix.Mount(device.Name(), point, "ext4", unix.MS_NODEV|unix.MS_NOSUID|unix.MS_NOATIME, diskOptions))
}

func (m *Manager) closeLayer(id string) error { return unmount(m.path(id, diskName)) }

// diskHasFailed reports whether ext4 has stopped the file system of a mounted image.
func (m *Manager) diskHasFailed(id string) bool {
	disk := m.path(id, diskName)
	var stat unix.Stat_t
	if !isMounted(disk) || unix.Stat(disk, &stat) != nil {
		return false
	}
	// The file system can only say so by refusing a change.
	err := unix.Chmod(disk, stat.Mode&^unix.S_IFMT)
	return errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO)
}

// abandonDisk spares the unmount of an image from writing files that are about to be deleted.
func (m *Manager) abandonDisk(id string) {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	if point := m.path(id, diskName); isMounted(point) {
		if disk, err := os.Open(point); err == nil {
			_ = unix.IoctlSetPointerInt(int(disk.Fd()), shutdown, noLogFlush) // otherwise the unmount takes longer
			disk.Close()
		}
	}
}
