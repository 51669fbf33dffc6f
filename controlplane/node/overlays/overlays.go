// Package overlays builds the overlays of drives for the sandboxes of a host; see node.Overlay and DESIGN.md.
//
// This package is not a supported API.
package overlays

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
)

// Manager keeps all its state in Dir. Each method can be repeated, and calls for one sandbox must not overlap.
type Manager struct {
	Dir     string // absolute, without symlinks
	Mounter *mounter.Client
	Link    *fuseclient.Link // for Fold

	bases keylock.Locks[string] // by node.OverlayBase.Key
}

// The names in a sandbox's directory.
const (
	imageName = "disk.img" // an ext4 file system, unless the layer is on a volume
	diskName  = "disk"     // its mount point
	layerLink = "layer"    // leads into that, or into the volume
	baseLink  = "base"     // leads to the mount point of the base
	// The id-mapped copies of both are mounted only while an overlay is made of them.
	mappedLayer = "mapped-layer"
	mappedBase  = "mapped-base"
)

func (m *Manager) path(id string, names ...string) string {
	return filepath.Join(m.Dir, "sandboxes", id, filepath.Join(names...))
}

// IDs returns the sandboxes that have not been released, as far as Dir can be read.
func (m *Manager) IDs() (ids []string) {
	entries, _ := os.ReadDir(m.path(""))
	for _, e := range entries {
		ids = append(ids, e.Name())
	}
	return ids
}

// Prepare mounts the base and the layer of a sandbox on the host. volume is the mount point of its node.RootVolume, or "".
func (m *Manager) Prepare(ctx context.Context, id string, o node.Overlay, volume string) error {
	if err := os.MkdirAll(m.path(id), 0o700); err != nil {
		return err
	}
	formatted := make(chan error, 1)
	go func() {
		if volume == "" {
			formatted <- m.format(ctx, id, o.SizeMiB)
		}
		close(formatted)
	}()
	if err := errors.Join(m.useBase(ctx, id, o.Base), <-formatted); err != nil {
		return err
	}
	if _, err := m.openLayer(ctx, id, volume); err != nil {
		return err
	}
	if o.Warm {
		warm(ctx, m.path(id, baseLink))
	}
	return m.createLayer(ctx, id, o)
}

// Attach mounts the overlay of Prepare in the sandbox with the first process pid. users maps the ids of the layers, unless it is nil.
func (m *Manager) Attach(ctx context.Context, id, mountPath string, pid int, users *os.File) error {
	space, err := nsmount.Open(pid, nsmount.Inside{})
	if err != nil {
		return err
	}
	defer space.Close()
	if found, err := space.Look(ctx, mountPath); err != nil || found != nil && found.Type == "overlay" {
		return err
	}
	tree, err := m.assemble(id, users)
	if err != nil {
		return errs.E("", errs.IO, "cannot mount the overlay at "+mountPath, err)
	}
	defer unix.Close(tree)
	return space.Attach(ctx, tree, nsmount.Place{Path: mountPath})
}

// assemble returns an overlay that has no mount point yet.
func (m *Manager) assemble(id string, users *os.File) (tree int, err error) {
	base, layer := m.path(id, mappedBase), m.path(id, mappedLayer)
	defer func() { err = errors.Join(err, unmount(base), unmount(layer)) }() // the overlay has private copies
	if err := errors.Join(bind(m.path(id, baseLink), base, users), bind(m.path(id, layerLink), layer, users)); err != nil {
		return -1, err
	}
	config, err := unix.Fsopen("overlay", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(config)
	var dirs [2]int // their short names pass the kernel's limit of 255 bytes, and need no escaping
	for i, dir := range []string{base, layer} {
		if dirs[i], err = unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0); err != nil {
			return -1, &fs.PathError{Op: "open", Path: dir, Err: err}
		}
		defer unix.Close(dirs[i])
	}
	in := func(dir int, name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir, name) }
	for _, option := range [][2]string{
		{"source", "agentdrive"}, {"lowerdir", in(dirs[0], ".")}, {"upperdir", in(dirs[1], upperName)}, {"workdir", in(dirs[1], workName)},
		{"redirect_dir", "on"}, // inherited directories can be renamed
		{"index", "on"},        // all names of an inherited file show a change
		{"metacopy", "on"},     // chmod and chown copy no data
		{"xino", "off"},        // its inode numbers exceed 2^53, so Node.js would take different files for one
	} {
		if err := unix.FsconfigSetString(config, option[0], option[1]); err != nil {
			return -1, fmt.Errorf("option %s: %w", option[0], err)
		}
	}
	if err := unix.FsconfigCreate(config); err != nil {
		return -1, os.NewSyscallError("fsconfig", err)
	}
	tree, err = unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOATIME)
	return tree, os.NewSyscallError("fsmount", err)
}

func bind(source, point string, users *os.File) error {
	if err := errors.Join(unmount(point), os.MkdirAll(point, 0o700)); err != nil {
		return err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return &fs.PathError{Op: "open_tree", Path: source, Err: err}
	}
	defer unix.Close(tree)
	attr := unix.MountAttr{Propagation: unix.MS_PRIVATE}
	if users != nil {
		attr.Attr_set, attr.Userns_fd = unix.MOUNT_ATTR_IDMAP, uint64(users.Fd())
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return &fs.PathError{Op: "mount_setattr", Path: source, Err: err}
	}
	return os.NewSyscallError("move_mount", unix.MoveMount(tree, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// isMounted sends no request to the file system at point.
func isMounted(point string) bool {
	var stat unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, point, unix.AT_STATX_DONT_SYNC, 0, &stat) == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// unmount does nothing where nothing is mounted. It removes the mount point, which also ends the copies
// of the mount in other namespaces. Any program that has unshared its mounts meanwhile has such a copy.
func unmount(point string) error {
	err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if err == nil || errors.Is(err, unix.EINVAL) {
		err = unix.Rmdir(point)
	}
	if err == nil || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return &fs.PathError{Op: "unmount", Path: point, Err: err}
}

// Failures says, by sandbox, why overlays have failed for good. A new start repairs them, and keeps their layers.
func (m *Manager) Failures(ctx context.Context, ids ...string) map[string]string {
	bases := map[string]string{}
	for _, id := range ids {
		if dir, err := os.Readlink(m.path(id, baseLink)); err == nil {
			bases[id] = dir
		}
	}
	if len(bases) == 0 {
		return nil
	}
	served, err := m.servedBases(ctx)
	failures := map[string]string{}
	for id, dir := range bases {
		if err == nil && served[dir] == "" { // a daemon that is merely slow has not failed
			failures[id] = "the mount of its overlay's base had ended"
		} else if m.diskHasFailed(id) {
			failures[id] = "the host's disk had refused a write of its overlay, probably because it is full"
		}
	}
	return failures
}

// Suspend unmounts all that a sandbox has on the host, once the sandbox has ended. Its layer stays.
func (m *Manager) Suspend(ctx context.Context, id string) error {
	if _, err := os.Stat(m.path(id)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(unmount(m.path(id, mappedBase)), unmount(m.path(id, mappedLayer)), m.closeLayer(id), m.releaseBase(ctx, id))
}

// SuspendAll is for a host on which no sandbox runs. It also finds the mounts of interrupted starts.
func (m *Manager) SuspendAll(ctx context.Context) (err error) {
	for _, id := range m.IDs() {
		err = errors.Join(err, m.Suspend(ctx, id))
	}
	return err
}

// Release is Suspend that also deletes a layer on the host's disk.
func (m *Manager) Release(ctx context.Context, id string) error {
	m.abandonDisk(id)
	if err := m.Suspend(ctx, id); err != nil {
		return err
	}
	return os.RemoveAll(m.path(id))
}
