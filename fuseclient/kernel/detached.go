package kernel

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Users says for whom a Detached mount is made.
type Users struct {
	// Namespace is an open user namespace, as in /proc/PID/ns/user. Its ids
	// are those of the drive: root there owns what root owns on the drive. -1:
	// the ids of the host.
	Namespace int
	// Inside makes the file system within the namespace even where the kernel
	// could map the ids of a mount. That is the way for kernels before 6.12.
	Inside bool
}

// MapsIDs tells whether this kernel can map the ids of a FUSE mount (Linux 6.12).
func MapsIDs() bool { return kernelFrom(6, 12) }

// Detached is a mount that is served and stands nowhere yet.
type Detached struct {
	*Mount
	tree int // descriptor of the tree
}

// NewDetached serves the Backend's file system without a mount point; whoever
// takes the Tree places it by move_mount(2). cfg.Dir is for messages alone.
// The mount ends when the last place and the Tree are gone, or by Abort. It
// needs root.
func NewDetached(b Backend, cfg Config, u Users) (*Detached, error) {
	cfg, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	m := &Mount{cfg: cfg, log: cfg.Logger.With("mount", cfg.Dir), loose: true, done: make(chan struct{})}
	m.inside = u.Namespace >= 0 && (u.Inside || !MapsIDs())
	m.idmap = u.Namespace >= 0 && !m.inside
	var dev, tree int
	if m.inside {
		dev, tree, err = makeInside(cfg, u.Namespace)
	} else {
		dev, tree, err = makeTree(cfg)
	}
	if err != nil {
		return nil, err
	}
	d := &Detached{Mount: m, tree: tree}
	if m.dev, err = deviceOf(tree); err != nil {
		return nil, errors.Join(err, unix.Close(dev), d.Drop())
	}
	if err := m.serve(b, dev); err != nil {
		return nil, errors.Join(err, d.Drop())
	}
	if m.idmap {
		if err := mapIDs(tree, u.Namespace); err != nil {
			return nil, errors.Join(err, d.Drop()) // ends the workers
		}
	}
	m.raiseReadAhead()
	return d, nil
}

// Tree is the descriptor of the mount, for move_mount(2). It stays d's.
func (d *Detached) Tree() int { return d.tree }

// Drop lets go of the tree: from now on the places where it stands keep it.
func (d *Detached) Drop() error {
	if d.tree < 0 {
		return nil
	}
	err := unix.Close(d.tree)
	d.tree = -1
	return err
}

// Device is the number of the file system, "major:minor" as in mountinfo.
func (m *Mount) Device() string { return m.dev }

// options of a file system without a place, as fsconfig(2) takes them.
func (c Config) options(dev int) [][2]string {
	opts := [][2]string{
		{"source", c.Source}, {"subtype", fsType}, {"fd", fmt.Sprint(dev)}, {"rootmode", "40000"},
		{"user_id", "0"}, {"group_id", "0"}, {"max_read", fmt.Sprint(c.MaxWrite)},
		{"default_permissions", ""},
	}
	if c.AllowOther {
		opts = append(opts, [2]string{"allow_other", ""})
	}
	if c.Mode == meta.ReadOnly {
		opts = append(opts, [2]string{"ro", ""})
	}
	return opts
}

// attributes of the mount, beside those of the file system.
func (c Config) attributes() int {
	attrs := unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV
	if c.Mode == meta.ReadOnly {
		attrs |= unix.MOUNT_ATTR_RDONLY
	}
	return attrs
}

// NewBroken makes a file system that answers everything with ENOTCONN, as one
// does whose server has died. The caller closes the tree once it stands
// somewhere.
func NewBroken(source string) (tree int, err error) {
	cfg, err := Config{Dir: source, Source: source, AllowOther: true}.complete()
	if err != nil {
		return -1, err
	}
	dev, tree, err := makeTree(cfg)
	if err != nil {
		return -1, err
	}
	return tree, unix.Close(dev)
}

// makeTree makes a file system that belongs to the host.
func makeTree(cfg Config) (dev, tree int, err error) {
	const op = "kernel.mount"
	dev, err = unix.Open(devicePath, unix.O_RDWR|unix.O_CLOEXEC, 0)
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
	return errs.E("kernel.mount", errs.Unavailable, devicePath, err).
		WithHint("modprobe fuse; in a container, add --device /dev/fuse --cap-add SYS_ADMIN")
}

// mapIDs lets the users of a namespace own what their numbers own on the drive.
func mapIDs(tree, users int) error {
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(users),
	})
	if err != nil {
		return errs.E("kernel.mount", errs.Unsupported, "the ids of the mount cannot be mapped", err)
	}
	return nil
}

// deviceOf tells the device number of a tree without asking its server, which
// may be this very process.
func deviceOf(tree int) (string, error) {
	var st unix.Statx_t
	if err := unix.Statx(tree, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st); err != nil {
		return "", errs.E("kernel.mount", errs.IO, "device number", os.NewSyscallError("statx", err))
	}
	return deviceName(&st), nil
}
