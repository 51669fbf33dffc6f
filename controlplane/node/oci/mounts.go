package oci

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/internal/layer"
	"agentdrive/controlplane/node/internal/loop"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// stage is where sandboxes are put together. Each does it in a mount namespace
// of its own, so the host's table of mounts never shows them and a crash leaves
// nothing mounted.
const stage = "/run/agentdrive/stage"

// lowers holds the images that sandboxes stand on, each mounted once, in a mount
// namespace that lives as long as this process.
type lowers struct {
	ns *os.File

	mu    sync.Mutex
	users map[string]string      // sandbox -> digest; guarded by mu
	idle  map[string]*time.Timer // by digest, to unmount images without users; guarded by mu
	loop  bool                   // images need loop devices; guarded by mu
}

// newLowers makes the namespace. needs are paths that must be visible in it, and programs are the
// directories from which sandboxes run something.
func newLowers(needs, programs []string) (*lowers, error) {
	if err := os.MkdirAll(stage, 0o755); err != nil {
		return nil, errs.E("sandbox.mounts", errs.IO, "", err)
	}
	l := &lowers{users: map[string]string{}, idle: map[string]*time.Timer{}}
	err := thread.Run(func() error {
		if err := unshareMounts(); err != nil {
			return err
		}
		if err := forget(needs); err != nil {
			return err
		}
		for _, dir := range programs {
			if err := AllowExec(dir); err != nil {
				return err
			}
		}
		if err := unix.Mount("stage", stage, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID, "mode=0755"); err != nil {
			return fmt.Errorf("mount the stage: %w", err)
		}
		var err error
		l.ns, err = os.Open("/proc/thread-self/ns/mnt")
		return err
	})
	if err != nil {
		return nil, errs.E("sandbox.mounts", errs.Unsupported, "", err)
	}
	return l, nil
}

// unshareMounts gives a thread of thread.Run a mount namespace whose changes the host does not see.
func unshareMounts() error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("new mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("private mounts: %w", err)
	}
	return nil
}

// system are the places that the OCI runtime needs.
var system = []string{"/proc", "/sys", "/dev", "/usr", "/lib", "/lib64", "/bin", "/sbin", "/etc", "/run"}

// forget detaches copies of the host's mounts that nobody here needs. Drives and
// volumes above all: a copy would keep one alive that the host has unmounted.
func forget(needs []string) error {
	table, err := procfs.MountsOf("thread-self")
	if err != nil {
		return err
	}
	for _, m := range slices.Backward(table) { // what is mounted on top goes first
		point := m.Dir
		volume := m.Type == "ext4" && strings.HasPrefix(m.Source, "/dev/loop") && !slices.Contains(system, point)
		storage := strings.HasPrefix(m.Type, "fuse") || volume
		needed := point == "/" ||
			slices.ContainsFunc(system, func(dir string) bool { return under(point, dir) }) && !storage ||
			slices.ContainsFunc(needs, func(path string) bool { return under(path, point) })
		if needed {
			continue
		}
		if err := unix.Unmount(point, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("detach %s: %w", point, err)
		}
	}
	return nil
}

// under tells whether path is dir or lies below it.
func under(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// enter moves the calling thread, which must be one of thread.Run, to the images.
func (l *lowers) enter() error {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return err
	}
	return unix.Setns(int(l.ns.Fd()), unix.CLONE_NEWNS)
}

func lowerPath(digest string) string {
	return filepath.Join(stage, strings.TrimPrefix(digest, "sha256:"))
}

// baseUser follows a sandbox's id in its use of its image's base.
const baseUser = "/base"

// use returns where the image in file is mounted for a sandbox, and after a colon
// its base, if it has one. It also says what is weaker about the mounts here.
func (l *lowers) use(sandbox, digest, file string) (paths string, weaker []string, err error) {
	base, err := image.BaseFile(file)
	if err != nil {
		return "", nil, err
	}
	if paths, weaker, err = l.useFile(sandbox, digest, file); err != nil || base == "" {
		return paths, weaker, err
	}
	below, _, err := l.useFile(sandbox+baseUser, "sha256:"+strings.TrimSuffix(filepath.Base(base), ".erofs"), base)
	return paths + ":" + below, weaker, err
}

func (l *lowers) useFile(sandbox, digest, file string) (path string, weaker []string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	path = lowerPath(digest)
	if timer := l.idle[digest]; timer != nil {
		timer.Stop()
		delete(l.idle, digest)
	} else if !l.used(digest) {
		err := thread.Run(func() error {
			if err := l.enter(); err != nil {
				return err
			}
			if err := os.MkdirAll(path, 0o755); err != nil {
				return err
			}
			var err error
			l.loop, err = mountErofs(file, path)
			return err
		})
		if err != nil {
			return "", nil, errs.E("sandbox.image", errs.Unsupported, "this host cannot mount the image (EROFS)", err).WithHint(erofsHint(err, l.loop))
		}
	}
	l.users[sandbox] = digest
	if l.loop {
		weaker = []string{"image read through a loop device: kernel older than 6.12"}
	}
	return path, weaker, nil
}

const kernelHint = "sandboxes need Linux 5.19 or newer; on Ubuntu 22.04, install linux-generic-hwe-22.04"

func erofsHint(err error, usesLoop bool) string {
	switch {
	case usesLoop:
		return "this kernel mounts images through loop devices: run `modprobe loop`, or start the container with --privileged"
	case errors.Is(err, unix.ENODEV):
		return "run `modprobe erofs` on the host; on Ubuntu's cloud images, first install linux-modules-extra-$(uname -r)"
	}
	return kernelHint
}

// used wants l.mu.
func (l *lowers) used(digest string) bool {
	for _, d := range l.users {
		if d == digest {
			return true
		}
	}
	return false
}

// idleImageLife is how long an image stays mounted, and so cached, for the next sandbox. Only then is the space of a removed image free.
const idleImageLife = 2 * time.Minute

// release ends use.
func (l *lowers) release(sandbox string, log *slog.Logger) {
	l.releaseFile(sandbox, log)
	l.releaseFile(sandbox+baseUser, log)
}

func (l *lowers) releaseFile(sandbox string, log *slog.Logger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	digest, ok := l.users[sandbox] // not if an earlier process has started it
	delete(l.users, sandbox)
	if !ok || l.used(digest) {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(idleImageLife, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.idle[digest] != timer {
			return
		}
		delete(l.idle, digest)
		if err := l.unmount(digest); err != nil {
			log.Warn("cannot unmount an unused image", "digest", digest, "err", err)
		}
	})
	l.idle[digest] = timer
}

func (l *lowers) unmount(digest string) error {
	return thread.Run(func() error {
		if err := l.enter(); err != nil {
			return err
		}
		return unix.Unmount(lowerPath(digest), unix.MNT_DETACH)
	})
}

func (l *lowers) close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.idle) // their mounts go with the namespace
	return l.ns.Close()
}

// mountErofs mounts an image file; kernels before 6.12 need a loop device for
// it, which goes away with the mount.
func mountErofs(file, point string) (usesLoop bool, err error) {
	err = unix.Mount(file, point, "erofs", unix.MS_RDONLY, "")
	if !errors.Is(err, unix.ENOTBLK) {
		return false, err
	}
	return true, mountLoop(file, point)
}

func mountLoop(file, point string) error {
	image, err := os.Open(file)
	if err != nil {
		return err
	}
	defer image.Close()
	device, err := loop.Attach(image, unix.LO_FLAGS_READ_ONLY)
	if err != nil {
		return err
	}
	defer device.Close()
	return unix.Mount(device.Name(), point, "erofs", unix.MS_RDONLY, "")
}

// mountRoot puts a sandbox's root together below stage, in the thread's own
// mount namespace: memory for what is written, the image under it with its ids
// moved into the sandbox's range. A volume at / takes the place of the memory. It
// returns the root. fill prepares the upper layer.
func mountRoot(lower string, userns *os.File, firstID, memoryMiB int, volumes volumeTrees, fill func(upper string) error) (string, error) {
	base := filepath.Join(stage, "sandbox")
	if err := os.Mkdir(base, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	size := fmt.Sprintf("mode=0755,size=%dm,nr_inodes=%d", memoryMiB/2, memoryMiB*inodesPerMiB)
	if err := unix.Mount("sandbox", base, "tmpfs", unix.MS_NODEV, size); err != nil {
		return "", fmt.Errorf("mount memory: %w", err)
	}
	at := func(name string) string { return filepath.Join(base, name) }
	for _, dir := range []string{"own", "root"} {
		if err := os.Mkdir(at(dir), 0o755); err != nil {
			return "", err
		}
	}
	if err := volumes.mountRootDisk(at("own"), firstID); err != nil {
		return "", fmt.Errorf("mount the root volume: %w", err)
	}
	upper, work := at("own/upper"), at("own/work")
	if err := errors.Join(os.MkdirAll(upper, 0o755), os.MkdirAll(work, 0o755), os.Chown(upper, firstID, firstID)); err != nil {
		return "", err
	}
	if err := fill(upper); err != nil {
		return "", err
	}
	var mapped []string
	for i, dir := range strings.Split(lower, ":") {
		mapped = append(mapped, at(fmt.Sprint("image", i)))
		if err := mountMappedImage(dir, mapped[i], userns); err != nil {
			return "", err
		}
	}
	if err := layer.Mount(strings.Join(mapped, ":"), upper, work, at("root")); err != nil {
		return "", errs.E("", errs.Other, "", err).WithHint("run `modprobe overlay` on the host; " + kernelHint)
	}
	return at("root"), nil
}

func mountMappedImage(lower, point string, userns *os.File) error {
	if err := os.Mkdir(point, 0o755); err != nil {
		return err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, lower, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open the image: %w", err)
	}
	defer unix.Close(tree)
	mapped := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(userns.Fd())}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &mapped); err != nil {
		return errs.E("", errs.Unsupported, "cannot map the image's ids", err).WithHint(kernelHint)
	}
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("attach the image: %w", err)
	}
	return nil
}

// inodesPerMiB of the sandbox's memory bound files that hold nothing: they take
// about 1 KiB of kernel memory each.
const inodesPerMiB = 256
