package node

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// VolumeMount is a block volume in a workload.
type VolumeMount struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"` // absolute and clean
	ReadOnly  bool   `json:"readOnly,omitempty"`
	// EphemeralMiB, unless 0, asks for a new volume of that size that is deleted
	// with the workload.
	EphemeralMiB int `json:"ephemeralMiB,omitempty"`
	// Source is the volume's mount point on the host, or its device for a virtual
	// machine. The agent fills it in.
	Source string `json:"-"`
}

// WritableVolumes returns the value of Work.Volumes.
func (s Spec) WritableVolumes() (paths []string) {
	for _, m := range s.Volumes {
		if !m.ReadOnly && m.MountPath != "/" {
			paths = append(paths, m.MountPath)
		}
	}
	return paths
}

// MatchImage gives a new volume, mounted at dir, the owner and mode of the directory that it is going to cover
// in the sandbox's root, as Docker does. Both paths must show IDs in the same way. If that fails, the volume
// remains root's, which is no reason to stop the sandbox.
func (m VolumeMount) MatchImage(dir, root string) {
	if m.ReadOnly || m.MountPath == "/" {
		return
	}
	image, err := os.OpenRoot(root) // its symbolic links must not lead to the host
	if err != nil {
		return
	}
	defer image.Close()
	top, topErr := image.Stat(".")
	covered, coveredErr := image.Stat("." + m.MountPath)
	volume, err := os.Open(dir)
	if err != nil {
		return
	}
	defer volume.Close()
	now, err := volume.Stat()
	if errors.Join(topErr, coveredErr, err) != nil || !covered.IsDir() {
		return
	}
	owner := func(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }
	if _, err := volume.Readdirnames(1); err != io.EOF || now.Mode() != NewVolumeMode || owner(now).Uid != owner(top).Uid {
		return
	}
	if volume.Chown(int(owner(covered).Uid), int(owner(covered).Gid)) == nil {
		_ = volume.Chmod(covered.Mode())
	}
}

// NewVolumeMode is that of the root directory of a new volume, which is also empty and belongs to root.
const NewVolumeMode = fs.ModeDir | 0o755

// RootVolume is the name of the ephemeral volume, mounted at /, that holds a
// sandbox's own files. Unlike other ephemeral volumes it survives a restart. CheckVolumes
// refuses the name for those.
const RootVolume = "sandbox-root"

const (
	maxVolumes   = 16 // each has a daemon and a loop device
	maxMountPath = 255
)

// CheckVolumes returns errs.Invalid unless one workload can have these mounts.
func CheckVolumes(workspace string, mounts []VolumeMount) error {
	if len(mounts) > maxVolumes {
		return errs.E("", errs.Invalid, fmt.Sprintf("%d volumes exceed the limit of %d", len(mounts), maxVolumes), nil)
	}
	for i, m := range mounts {
		if err := (volumes.Ref{Workspace: workspace, Name: m.Name}).Check(); err != nil {
			return err
		}
		if problem := m.problem(mounts[:i]); problem != "" {
			return errs.E("", errs.Invalid, "volume "+m.Name+": "+problem, nil)
		}
	}
	return nil
}

// HidesSystemFiles reports whether storage that is mounted at a clean path would keep a sandbox from working.
func HidesSystemFiles(mountPath string) bool {
	overlaps := func(dir string) bool {
		return strings.HasPrefix(mountPath+"/", dir+"/") || strings.HasPrefix(dir, mountPath+"/")
	}
	return mountPath == "/" || mountPath == "/etc" || slices.ContainsFunc([]string{"/proc", "/sys", "/dev", path.Dir(InsideDir)}, overlaps)
}

func (m VolumeMount) problem(others []VolumeMount) string {
	switch {
	case !path.IsAbs(m.MountPath) || len(m.MountPath) > maxMountPath || strings.ContainsRune(m.MountPath, 0):
		return fmt.Sprintf("mountPath %.60q must be an absolute path of at most %d bytes, such as /data", m.MountPath, maxMountPath)
	case HidesSystemFiles(m.MountPath):
		return fmt.Sprintf("mountPath %q would hide system files; choose another, such as /data", m.MountPath)
	case m.EphemeralMiB != 0 && m.Name == RootVolume:
		return "this name is reserved; choose another"
	case m.EphemeralMiB != 0 && (m.EphemeralMiB < volumes.MinSize>>20 || m.EphemeralMiB > volumes.MaxSize>>20):
		return fmt.Sprintf("sizeMb must be from %d to %d", volumes.MinSize>>20, volumes.MaxSize>>20)
	}
	for _, other := range others {
		if other.Name == m.Name {
			return "it is listed twice"
		} else if other.MountPath == m.MountPath {
			return fmt.Sprintf("mountPath %q is also used by volume %s", m.MountPath, other.Name)
		}
	}
	return ""
}
