package kernel

import (
	"errors"

	"agentdrive/fuseclient/internal/fusemount"

	"golang.org/x/sys/unix"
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
	if m.idmap {
		if err := fusemount.MapIDs(tree, u.Namespace); err != nil {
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

// NewBroken makes a file system that answers everything with ENOTCONN, as one
// does whose server has died. The caller closes the tree once it stands
// somewhere.
func NewBroken(source string) (tree int, err error) {
	cfg, err := Config{Dir: source, Source: source, AllowOther: true}.complete()
	if err != nil {
		return -1, err
	}
	dev, tree, err := fusemount.NewTree(cfg.mountOptions())
	if err != nil {
		return -1, err
	}
	return tree, unix.Close(dev)
}
