package vminit

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"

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
		err := os.MkdirAll(m.dir, 0o755)
		if err == nil {
			err = unix.Mount(m.source, m.dir, m.kind, m.flags, m.options)
		}
		if err != nil {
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
	disks, lower := []mount{{"/dev/vda", "/image", "erofs", unix.MS_RDONLY, ""}, own}, "/image"
	if b.HasBase {
		disks, lower = append(disks, mount{volumeDevice(len(b.Volumes)), "/base", "erofs", unix.MS_RDONLY, ""}), "/image:/base"
	}
	layers := "lowerdir=" + lower + ",upperdir=/own/upper,workdir=/own/work,redirect_dir=on,index=off"
	return inOrder(
		func() error { return mountAll(disks) },
		making("/own/upper"), making("/own/work"),
		func() error { return mountAll([]mount{{"sandbox", rootDir, "overlay", unix.MS_NODEV, layers}}) })
}

// making returns a step that creates a directory.
func making(dir string) func() error {
	return func() error { return os.MkdirAll(dir, 0o755) }
}

func (m *machine) mountDisks() error {
	if err := m.mountVolumes(); err != nil {
		return err
	}
	if err := mountRoot(m.boot); err != nil {
		return err
	}
	for i, v := range m.boot.Volumes {
		v.MatchImage(fmt.Sprint("/volumes/", i), rootDir)
	}
	return nil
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
		if err := root.MkdirAll(path.Dir(name), 0o755); err != nil {
			return err
		}
		if err := root.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return unix.Sethostname([]byte(b.Name))
}

// enter runs in the sandbox's new namespaces, and becomes its server.
func enter() error {
	var b Boot
	text, err := os.ReadFile(bootFile)
	if err == nil {
		err = json.Unmarshal(text, &b)
	}
	if err := errors.Join(err, os.Remove(bootFile)); err != nil {
		return err
	}
	work, err := b.Work.Variable()
	if err != nil {
		return err
	}
	programs := path.Dir(node.InsideDir)
	inside, err := unix.OpenTree(unix.AT_FDCWD, programs, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	// The root changes first, so that the image's symbolic links resolve inside it.
	err = inOrder(changeRoot, func() error { return mountAll(sandboxMounts(b)) }, making(programs),
		func() error {
			return unix.MountSetattr(inside, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
		},
		func() error { return unix.MoveMount(inside, "", unix.AT_FDCWD, programs, unix.MOVE_MOUNT_F_EMPTY_PATH) },
		linkDescriptors, making(b.Dir),
		func() error { return os.Chdir(b.Dir) })
	if err != nil {
		return err
	}
	return unix.Exec(b.Args[0], b.Args, append(b.Env, work))
}

func changeRoot() error {
	err := inOrder(
		func() error { return os.Chdir(rootDir) },
		func() error { return unix.Mount(".", "/", "", unix.MS_MOVE, "") },
		func() error { return unix.Chroot(".") })
	if err != nil {
		return fmt.Errorf("change the root: %w", err)
	}
	return nil
}

func sandboxMounts(b Boot) []mount {
	mounts := append(systemMounts,
		mount{"devpts", "/dev/pts", "devpts", unix.MS_NOSUID, "ptmxmode=0666,mode=0620,gid=5"},
		mount{"shm", "/dev/shm", "tmpfs", safe, fmt.Sprintf("mode=1777,size=%dm", b.MemoryMiB/2)},
		mount{"mqueue", "/dev/mqueue", "mqueue", safe, ""})
	for i, v := range b.Volumes {
		if v.MountPath != "/" {
			mounts = append(mounts, volumeMount(i, v, v.MountPath))
		}
	}
	return mounts
}

func linkDescriptors() error {
	for name, target := range map[string]string{"fd": "", "stdin": "/0", "stdout": "/1", "stderr": "/2"} {
		if err := os.Symlink("/proc/self/fd"+target, "/dev/"+name); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}
