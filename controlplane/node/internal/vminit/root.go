package vminit

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"runtime"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
)

const (
	rootDir  = "/sandbox"
	bootFile = "/boot.json"
	safe     = unix.MS_NOSUID | unix.MS_NODEV
)

type mount struct {
	source, dir, kind string
	flags             uintptr
	options           string
}

var systemMounts = []mount{
	{"proc", "/proc", "proc", safe, ""},
	{"sysfs", "/sys", "sysfs", safe, ""},
	{"fusectl", "/sys/fs/fuse/connections", "fusectl", safe, ""},
	{"cgroup", "/sys/fs/cgroup", "cgroup2", safe, ""},
	{"dev", "/dev", "devtmpfs", unix.MS_NOSUID, ""},
}

func mountAll(mounts []mount) error {
	for _, m := range mounts {
		if err := cmp.Or(os.MkdirAll(m.dir, 0o755), unix.Mount(m.source, m.dir, m.kind, m.flags, m.options)); err != nil {
			return fmt.Errorf("mount %s at %s: %w", m.source, m.dir, err)
		}
	}
	return nil
}

// mountRoot puts memory, or the volume for /, over the image.
func mountRoot(b Boot) error {
	own := mount{"sandbox", "/own", "tmpfs", unix.MS_NODEV, fmt.Sprintf("mode=0755,size=%dm,nr_inodes=%d", b.MemoryMiB/2, b.MemoryMiB*256)}
	if len(b.Volumes) > 0 && b.Volumes[0].MountPath == "/" {
		own = volumeMount(0, b.Volumes[0], own.dir)
	}
	const layers = "lowerdir=/image,upperdir=/own/upper,workdir=/own/work,redirect_dir=on,index=off"
	return cmp.Or(mountAll([]mount{{"/dev/vda", "/image", "erofs", unix.MS_RDONLY, ""}, own}),
		os.MkdirAll("/own/upper", 0o755), os.MkdirAll("/own/work", 0o755),
		mountAll([]mount{{"sandbox", rootDir, "overlay", unix.MS_NODEV, layers}}))
}

// setIdentity writes what differs between sandboxes of one image.
func setIdentity(b Boot) error {
	root, err := os.OpenRoot(rootDir)
	if err != nil {
		return err
	}
	defer root.Close()
	for name, text := range b.Files {
		_ = root.Remove(name) // it may be a link
		if err := cmp.Or(root.MkdirAll(path.Dir(name), 0o755), root.WriteFile(name, []byte(text), 0o644)); err != nil {
			return err
		}
	}
	return unix.Sethostname([]byte(b.Name))
}

// enter runs in the sandbox's new namespaces, and becomes its server.
func enter() error {
	runtime.LockOSThread() // for PR_SET_NO_NEW_PRIVS
	var b Boot
	text, err := os.ReadFile(bootFile)
	if err := cmp.Or(err, json.Unmarshal(text, &b), os.Remove(bootFile)); err != nil {
		return err
	}
	inside, err := unix.OpenTree(unix.AT_FDCWD, path.Dir(node.InsideDir), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	// The root changes first, so that the image's symbolic links resolve inside it.
	if err := cmp.Or(err, os.Chdir(rootDir), unix.Mount(".", "/", "", unix.MS_MOVE, ""), unix.Chroot(".")); err != nil {
		return fmt.Errorf("change the root: %w", err)
	}
	mounts := append(systemMounts,
		mount{"devpts", "/dev/pts", "devpts", unix.MS_NOSUID, "ptmxmode=0666,mode=0620,gid=5"},
		mount{"shm", "/dev/shm", "tmpfs", safe, fmt.Sprintf("mode=1777,size=%dm", b.MemoryMiB/2)},
		mount{"mqueue", "/dev/mqueue", "mqueue", safe, ""})
	for i, v := range b.Volumes {
		if v.MountPath != "/" {
			mounts = append(mounts, volumeMount(i, v, v.MountPath))
		}
	}
	err = cmp.Or(mountAll(mounts), os.MkdirAll(path.Dir(node.InsideDir), 0o755),
		unix.MountSetattr(inside, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}),
		unix.MoveMount(inside, "", unix.AT_FDCWD, path.Dir(node.InsideDir), unix.MOVE_MOUNT_F_EMPTY_PATH))
	for name, target := range map[string]string{"fd": "", "stdin": "/0", "stdout": "/1", "stderr": "/2"} {
		if linkErr := os.Symlink("/proc/self/fd"+target, "/dev/"+name); !errors.Is(linkErr, fs.ErrExist) {
			err = cmp.Or(err, linkErr)
		}
	}
	work, workErr := b.Work.Variable()
	if err := cmp.Or(err, workErr, os.MkdirAll(b.Dir, 0o755), os.Chdir(b.Dir), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)); err != nil {
		return err
	}
	return unix.Exec(b.Args[0], b.Args, append(b.Env, work))
}
