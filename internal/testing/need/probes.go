package need

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// The errors of probes name no temporary paths, so that a report can group skips by reason.

var probeFUSE = onceInTempDir(func(dir string) error {
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer device.Close()
	if tryMount(dir, "fuse", fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device.Fd())) == nil {
		return nil
	}
	const fusectlMagic = 0x65735543
	var control unix.Statfs_t
	if unix.Statfs("/sys/fs/fuse/connections", &control) != nil || control.Type != fusectlMagic {
		return errors.New("mount(2) is refused, and without fusectl a mount of fusermount3 cannot be aborted")
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(pair[0]), "socket")
	defer socket.Close()
	helper := exec.Command("fusermount3", dir)
	helper.Env, helper.ExtraFiles = []string{"_FUSE_COMMFD=3"}, []*os.File{socket}
	err = run(helper)
	unix.Close(pair[1]) // ends the connection, which nothing serves
	if err != nil {
		return err
	}
	return run(exec.Command("fusermount3", "-uz", dir))
})

var probeUsers = onceInTempDir(func(dir string) error {
	const other = 54321
	if err := unix.Chown(dir, other, other); err != nil {
		return os.NewSyscallError("chown", err)
	}
	return tryProcess(syscall.SysProcAttr{Credential: &syscall.Credential{Uid: other, Gid: other}})
})

var probeAdmin = onceInTempDir(func(dir string) error {
	if err := tryMount(dir, "tmpfs", ""); err != nil {
		return err
	}
	return tryProcess(syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID})
})

var probeNetwork = sync.OnceValue(func() error {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	// This option takes CAP_NET_ADMIN, and changes nothing on the host.
	if err := unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4096); err != nil {
		return err
	}
	return tryProcess(syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET})
})

var probeLoop = sync.OnceValue(func() error {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer control.Close()
	_, err = unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	return err
})

var probeCgroups = sync.OnceValue(func() error {
	if unix.Access("/sys/fs/cgroup/pids/cgroup.procs", unix.W_OK) == nil { // version 1
		return nil
	}
	return unix.Access("/sys/fs/cgroup/cgroup.procs", unix.W_OK)
})

func onceInTempDir(probe func(dir string) error) func() error {
	return sync.OnceValue(func() error {
		dir, err := os.MkdirTemp("", "probe")
		if err != nil {
			return err
		}
		defer os.Remove(dir)
		return probe(dir)
	})
}

func tryMount(dir, filesystem, options string) error {
	if err := unix.Mount("probe", dir, filesystem, 0, options); err != nil {
		return os.NewSyscallError("mount", err)
	}
	return unix.Unmount(dir, unix.MNT_DETACH)
}

func tryProcess(attributes syscall.SysProcAttr) error {
	child := exec.Command("/bin/sh", "-c", ":")
	child.SysProcAttr = &attributes
	return run(child)
}

// run returns the first line that a failed program has printed as its error.
func run(cmd *exec.Cmd) error {
	out, err := cmd.CombinedOutput()
	if err == nil || len(out) == 0 {
		return err
	}
	line, _, _ := bytes.Cut(out, []byte("\n"))
	return errors.New(string(line))
}
