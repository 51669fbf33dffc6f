package oci

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
)

// volumeTree is a detached copy of a volume's host mount.
type volumeTree struct {
	node.VolumeMount
	fd int
}

// volumeTrees are sorted by mount path, so that none hides another.
type volumeTrees []volumeTree

// cloneVolumes must run in the host's mount namespace: the namespace in which
// sandboxes are assembled has no volumes, so that no sandbox pins another's.
func cloneVolumes(mounts []node.VolumeMount) (trees volumeTrees, err error) {
	for _, m := range mounts {
		fd, err := cloneMount(m.Source)
		if err != nil {
			trees.close()
			return nil, fmt.Errorf("volume %s: %w", m.Name, err)
		}
		trees = append(trees, volumeTree{m, fd})
	}
	slices.SortFunc(trees, func(a, b volumeTree) int { return strings.Compare(a.MountPath, b.MountPath) })
	return trees, nil
}

// cloneMount refuses a plain directory: a sandbox would write to the host's disk.
func cloneMount(dir string) (int, error) {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	var stat unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, 0, &stat); err != nil {
		return 0, err
	}
	if stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return 0, errors.New("not mounted on the host")
	}
	return unix.OpenTree(fd, "", unix.AT_EMPTY_PATH|unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
}

func (trees volumeTrees) close() {
	for _, t := range trees {
		unix.Close(t.fd)
	}
}

// addTo mounts the volumes below dir and has the runtime bind them. They are
// id-mapped, so a volume stores the ids that sandboxes see. It needs the thread of
// launch.run.
func (trees volumeTrees) addTo(s *specs.Spec, dir string, userns *os.File) error {
	var mounts []specs.Mount
	for i, t := range trees {
		if t.MountPath == "/" {
			continue
		}
		source := filepath.Join(dir, strconv.Itoa(i))
		if err := os.MkdirAll(source, 0o755); err != nil {
			return err
		}
		attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(userns.Fd()), Propagation: unix.MS_PRIVATE}
		if err := unix.MountSetattr(t.fd, "", unix.AT_EMPTY_PATH, &attr); err != nil {
			return fmt.Errorf("map the ids of volume %s: %w", t.Name, err)
		}
		if err := unix.MoveMount(t.fd, "", unix.AT_FDCWD, source, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("mount volume %s: %w", t.Name, err)
		}
		t.MatchImage(source, s.Root.Path)
		options := []string{"bind", "nosuid", "nodev"}
		if t.ReadOnly {
			options = append(options, "ro")
		}
		mounts = append(mounts, specs.Mount{Destination: t.MountPath, Type: "bind", Source: source, Options: options})
	}
	s.Mounts = append(mounts, s.Mounts...) // first, so that they cannot cover system mounts
	return nil
}

// newLayerNamespaces maps the ids of a sandbox, and also the host's root, as whom an overlay writes to its layers.
func newLayerNamespaces(firstID int) (*namespaces, error) {
	return newNamespaces(firstID, node.IDRange{ContainerID: node.UnmappedID, HostID: 0, Size: 1})
}

// mountRootDisk mounts the volume for /, if there is one, at dir.
func (trees volumeTrees) mountRootDisk(dir string, firstID int) error {
	if len(trees) == 0 || trees[0].MountPath != "/" {
		return nil
	}
	mapping, err := newLayerNamespaces(firstID)
	if err != nil {
		return err
	}
	defer mapping.close()
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(mapping.user.Fd()), Propagation: unix.MS_PRIVATE}
	if err := unix.MountSetattr(trees[0].fd, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return err
	}
	return unix.MoveMount(trees[0].fd, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH)
}
