//go:build linux

package kernel

import (
	"errors"

	"agentdrive/fuseclient/internal/fusemount"

	"golang.org/x/sys/unix"
)

// Users selects the user namespace for which a Detached mount is made.
type Users struct {
	// Namespace is a descriptor of a user namespace (/proc/PID/ns/user). Its
	// ids are those of the drive, so root in the namespace owns what root owns
	// on the drive. -1 selects the host's ids.
	Namespace int
	// Inside creates the file system within the namespace even if the kernel
	// supports id-mapped FUSE mounts. Kernels before 6.12 always do so.
	Inside bool
	// CanMount means that programs in the namespace may make mounts of their own.
	CanMount bool
}

// MapsIDs reports whether this kernel can map the ids of a FUSE mount (Linux
// 6.12).
func MapsIDs() bool { return kernelAtLeast(6, 12) }

// Detached is a mount that is served but has no mount point yet.
type Detached struct {
	*Mount
	tree int // descriptor of the tree
}

// NewDetached serves the Backend's file system without a mount point. The
// caller attaches Tree with move_mount(2); cfg.Dir is used only in messages.
// The mount ends when Tree is closed and its last mount point is gone, or by
// Abort. It needs root.
func NewDetached(b Backend, cfg Config, u Users) (*Detached, error) {
	cfg, err := cfg.forBackend(b).withDefaults()
	if err != nil {
		return nil, err
	}
	m := &Mount{cfg: cfg, log: cfg.Logger.With("mount", cfg.Dir), detached: true, nesting: u.CanMount, done: make(chan struct{})}
	m.inside = u.Namespace >= 0 && (u.Inside || !MapsIDs())
	m.idmap = u.Namespace >= 0 && !m.inside || cfg.Lower && MapsIDs() // each overlay maps a copy of its lower layer
	cfg.Events = cfg.Events && !m.inside                              // see startEvents
	var dev, tree int
	if m.inside {
		dev, tree, err = fusemount.NewTreeInside(cfg.mountOptions(), u.Namespace)
	} else {
		dev, tree, err = fusemount.NewTree(cfg.mountOptions())
	}
	if err != nil {
		return nil, err
	}
	d := &Detached{Mount: m, tree: tree}
	if m.dev, err = fusemount.DeviceOf(tree); err != nil {
		return nil, errors.Join(err, unix.Close(dev), d.Drop())
	}
	if err := m.serve(b, dev); err != nil {
		return nil, errors.Join(err, d.Drop())
	}
	if m.idmap && !cfg.Lower {
		if err := fusemount.MapIDs(tree, u.Namespace); err != nil {
			return nil, errors.Join(err, d.Drop()) // ends the workers
		}
	}
	if m.usersCanMount() {
		m.conn.watchNestedMounts(m.dev)
	}
	m.raiseReadAhead()
	return d, nil
}

// Tree returns the mount's descriptor, for move_mount(2). d keeps ownership of
// it.
func (d *Detached) Tree() int { return d.tree }

// Drop closes the tree's descriptor. From then on only its mount points keep it
// alive.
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

// NewBroken creates a file system that answers every call with ENOTCONN, like
// one whose daemon has died. The caller closes the tree after attaching it.
func NewBroken(source string) (tree int, err error) {
	cfg, err := Config{Dir: source, Source: source, AllowOther: true}.withDefaults()
	if err != nil {
		return -1, err
	}
	dev, tree, err := fusemount.NewTree(cfg.mountOptions())
	if err != nil {
		return -1, err
	}
	return tree, unix.Close(dev)
}
