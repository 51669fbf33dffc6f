package podhost

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/layer"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// A pod that gets a Root has an emptyDir of this name, mounted at OwnDir.
const (
	OwnVolume = "own"
	OwnDir    = "/run/agentdrive/own"
)

// Root is an overlay on the container's filesystem, as a sandbox has on a single host. Its upper
// layer is on the volume at /, or else in the emptyDir. It hides that directory from the workload.
type Root struct {
	KubeletDir string
	Restore    bool   `json:",omitempty"` // fill the emptyDir from the stream
	Hostname   string `json:",omitempty"` // replaces that of the pod
}

func isRoot(m node.VolumeMount) bool { return m.MountPath == "/" }

func (c container) emptyDir() string {
	return filepath.Join(c.Root.KubeletDir, "pods", c.Pod, "volumes", "kubernetes.io~empty-dir", OwnVolume)
}

func (c container) mounts() ([]procfs.Mount, error) { return procfs.MountsOf(strconv.Itoa(c.pid)) }

func isOverlay(m procfs.Mount) bool { return m.Dir == "/" && m.Source == layer.Source }

// replaceRoot can be repeated. It leaves the pod as it was if it fails.
func (a *Agent) replaceRoot(ctx context.Context, r Request, pid int) error {
	c := container{r, pid}
	mounts, err := c.mounts()
	if err != nil || slices.ContainsFunc(mounts, isOverlay) {
		return err
	}
	volumes, err := a.attachToNode(ctx, r)
	if err != nil {
		return err
	}
	own := c.emptyDir()
	if i := slices.IndexFunc(volumes, isRoot); i >= 0 {
		own, err = volumes[i].Source, makeLayer(volumes[i].Source)
	} else {
		err = c.fillEmptyDir(ctx)
	}
	if err != nil {
		return err
	}
	if err := thread.Run(func() error { return c.pivot(own, c.carried(mounts)) }); err != nil {
		return errs.E("", errs.Unsupported, "the node cannot give the pod a root of its own", err)
	}
	return nil
}

func makeLayer(own string) (err error) {
	for _, dir := range []string{"upper", "work", "root"} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(own, dir), 0o755), os.Chmod(filepath.Join(own, dir), 0o755))
	}
	return err
}

func (c container) fillEmptyDir(ctx context.Context) error {
	if _, err := os.Stat(c.emptyDir()); err != nil {
		return errs.E("", errs.Unsupported, "the node cannot find the pod's emptyDir", err).WithHint("check node.kubelet")
	}
	upper := filepath.Join(c.emptyDir(), "upper")
	if err := os.RemoveAll(upper); err != nil { // of an interrupted attempt
		return err
	}
	if err := makeLayer(c.emptyDir()); err != nil || !c.Root.Restore {
		return err
	}
	stream, err := streamOf(ctx)
	if err != nil {
		return err
	}
	return layer.Restore(ctx, stream, upper, 0)
}

// carried returns the mount points that the new root gets, with all below them. It leaves out the
// directories of the image's VOLUME lines, so that their files are part of the root.
func (c container) carried(mounts []procfs.Mount) (dirs []string) {
	for _, m := range mounts {
		below := func(dir string) bool { return strings.HasPrefix(m.Dir+"/", dir+"/") }
		if m.Dir != "/" && !below(OwnDir) && !slices.ContainsFunc(dirs, below) && !strings.Contains(m.Root, c.Container+"/volumes/") {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// enter moves the thread into the container. From then on, every path is resolved in there.
func (c container) enter() error {
	fd, err := unix.PidfdOpen(c.pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	return unix.Setns(fd, unix.CLONE_NEWNS|unix.CLONE_NEWUTS)
}

// pivot needs a thread of its own.
func (c container) pivot(own string, carried []string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, own, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Propagation: unix.MS_PRIVATE}); err != nil {
		return err
	}
	if err := c.enter(); err != nil {
		return fmt.Errorf("enter the container: %w", err)
	}
	if err := setHostname(c.Root.Hostname); err != nil {
		return err
	}
	const root = OwnDir + "/root"
	_ = unix.Unmount(root, unix.MNT_DETACH) // left by a crash
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, OwnDir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount %s: %w", OwnDir, err)
	}
	if err := assemble(root, carried); err != nil {
		return errors.Join(err, unix.Chdir("/"), unix.Unmount(OwnDir, unix.MNT_DETACH))
	}
	return unix.Unmount(".", unix.MNT_DETACH) // the old root, which pivot_root has put on top
}

func assemble(root string, carried []string) error {
	if err := layer.Mount("/", OwnDir+"/upper", OwnDir+"/work", root); err != nil {
		return err
	}
	for _, dir := range carried {
		if err := carry(dir, root); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	if err := unix.Chdir(root); err != nil {
		return err
	}
	return unix.PivotRoot(".", ".")
}

// carry binds a mount point at the same path below root. Saved files may lack that path, if its parent was renamed.
func carry(path, root string) error {
	dir, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer dir.Close()
	source, err := os.Stat(path)
	if err != nil {
		return err
	}
	if _, err = dir.Stat("." + path); errors.Is(err, fs.ErrNotExist) {
		if source.IsDir() {
			err = dir.MkdirAll("."+path, 0o755)
		} else if err = dir.MkdirAll("."+filepath.Dir(path), 0o755); err == nil {
			err = dir.WriteFile("."+path, nil, 0o644)
		}
	}
	if err != nil {
		return err
	}
	return unix.Mount(path, root+path, "", unix.MS_BIND|unix.MS_REC, "")
}

// setHostname also changes the kubelet's files, unless name is "".
func setHostname(name string) error {
	old, err := os.Hostname()
	if name == "" || name == old || err != nil {
		return err
	}
	hosts, err := os.ReadFile("/etc/hosts")
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile("/etc/hosts", []byte(strings.ReplaceAll(string(hosts), old, name)), 0o644),
		os.WriteFile("/etc/hostname", []byte(name+"\n"), 0o644), unix.Sethostname([]byte(name)))
}

// save writes nothing for a root that is on a volume.
func (c container) save(ctx context.Context) error {
	mounts, err := c.mounts()
	stream, ok := ctl.StreamOf(ctx)
	if !ok || !slices.ContainsFunc(mounts, isOverlay) {
		return errs.E("", errs.Unsupported, "the sandbox's files cannot be read, because its node or an older release started it without a root of its own", err).
			WithHint("see its events, and create it again")
	}
	if _, err := os.Stat(c.emptyDir()); err != nil {
		return err
	}
	upper := filepath.Join(c.emptyDir(), "upper")
	if _, err := os.Stat(upper); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return layer.Write(ctx, stream, upper, 0)
}
