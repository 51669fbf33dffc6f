package fusemount

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// options of a file system without a place, as fsconfig(2) takes them.
func (c Options) options(dev int) [][2]string {
	opts := [][2]string{
		{"source", c.Source}, {"subtype", Subtype}, {"fd", fmt.Sprint(dev)}, {"rootmode", "40000"},
		{"user_id", "0"}, {"group_id", "0"}, {"max_read", fmt.Sprint(c.MaxWrite)},
		{"default_permissions", ""},
	}
	if c.AllowOther {
		opts = append(opts, [2]string{"allow_other", ""})
	}
	if c.ReadOnly && !c.Replayed {
		opts = append(opts, [2]string{"ro", ""})
	}
	return opts
}

// attributes of the mount, beside those of the file system.
func (c Options) attributes() int {
	attrs := unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	if c.ReadOnly {
		attrs |= unix.MOUNT_ATTR_RDONLY
	}
	return attrs
}

// NewTree makes a file system that belongs to the host.
func NewTree(cfg Options) (dev, tree int, err error) {
	const op = "kernel.mount"
	dev, err = unix.Open(Device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, -1, noDevice(err)
	}
	fs, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, -1, errors.Join(errs.E(op, errs.Permission, "mounting drives into sandboxes needs root", err), unix.Close(dev))
	}
	defer func() { err = errors.Join(err, unix.Close(fs)) }()
	for _, o := range cfg.options(dev) {
		if o[1] == "" {
			err = unix.FsconfigSetFlag(fs, o[0])
		} else {
			err = unix.FsconfigSetString(fs, o[0], o[1])
		}
		if err != nil {
			return -1, -1, errors.Join(errs.E(op, errs.IO, "option "+o[0], err), unix.Close(dev))
		}
	}
	if err = unix.FsconfigCreate(fs); err == nil {
		tree, err = unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, cfg.attributes())
	}
	if err != nil {
		return -1, -1, errors.Join(errs.E(op, errs.IO, cfg.Dir, err), unix.Close(dev))
	}
	return dev, tree, nil
}

func noDevice(err error) error {
	return errs.E("kernel.mount", errs.Unavailable, Device, err).
		WithHint("modprobe fuse; in a container, add --device /dev/fuse --cap-add SYS_ADMIN")
}

// MapIDs lets the users of a namespace own what their numbers own on the drive.
func MapIDs(tree, users int) error {
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(users),
	})
	if err != nil {
		return errs.E("kernel.mount", errs.Unsupported, "the ids of the mount cannot be mapped", err)
	}
	return nil
}

// DeviceOf tells the device number of a tree without asking its server, which
// may be this very process.
func DeviceOf(tree int) (string, error) {
	var st unix.Statx_t
	if err := unix.Statx(tree, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st); err != nil {
		return "", errs.E("kernel.mount", errs.IO, "device number", os.NewSyscallError("statx", err))
	}
	return DeviceName(&st), nil
}

// DeviceName is "major:minor", as in mountinfo.
func DeviceName(st *unix.Statx_t) string { return fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor) }

// MountAgain returns a new mount, without a mount point, of the file system that the descriptor dev of
// /dev/fuse serves. It needs root and Linux 5.15.
func MountAgain(dev int) (tree int, err error) {
	fs, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(fs)
	if err = unix.FsconfigSetString(fs, "fd", fmt.Sprint(dev)); err == nil {
		err = unix.FsconfigCreate(fs)
	}
	if err != nil {
		return -1, os.NewSyscallError("fsconfig", err)
	}
	tree, err = unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
	return tree, os.NewSyscallError("fsmount", err)
}

// attachNewTree mounts with NewTree, and returns the descriptor of /dev/fuse.
func attachNewTree(cfg Options) (dev int, err error) {
	dev, tree, err := NewTree(cfg)
	if err != nil {
		return -1, err
	}
	defer unix.Close(tree)
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, cfg.Dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return -1, errors.Join(os.NewSyscallError("move_mount", err), unix.Close(dev))
	}
	return dev, nil
}
