package attach

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
	"agentdrive/volumes/internal/diskfile"
	"agentdrive/volumes/internal/overlay"
)

// run runs a system program and returns its output.
//
// Every operation on the loop device or its filesystem runs in a child process. A
// thread of the daemon would wait, unkillably, for I/O that only the daemon can
// serve, and after kill -9 it would keep the FUSE connection open for ever.
func run(program string, args ...string) (string, error) {
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} {
		path, err := exec.LookPath(dir + program)
		if err != nil {
			continue
		}
		out, err := exec.Command(path, args...).CombinedOutput()
		text := strings.Join(strings.Fields(string(out)), " ")
		if err != nil {
			return "", errs.E(program, errs.IO, strings.TrimPrefix(text, program+": "), err)
		}
		return text, nil
	}
	return "", errs.E("", errs.Unsupported, "volumes need the program "+program, nil).WithHint("install e2fsprogs and util-linux")
}

// loop is the frontend for a raw block device.
type loop struct {
	file    *diskfile.File
	image   string // where file is mounted
	device  string
	held    *keeper.Scope
	overlay *overlay.Device // of a read-only mount
}

// startLoop sets up a loop device, and the filesystem on it if r asks for one. After
// an error the caller calls removeLoop.
func startLoop(ctx context.Context, disk *volumes.Disk, r Request, l *loop, log *slog.Logger) (f frontend, device string, err error) {
	backing, err := l.backing(disk, r)
	if err != nil {
		return nil, "", err
	}
	if l.file, err = diskfile.Mount(ctx, l.image, backing, l.held, log); err != nil {
		return nil, "", err
	}
	if err := l.loadSize(); err != nil {
		return nil, "", err
	}
	args := []string{"--find", "--show", "--direct-io=on", l.image}
	if r.ReadOnly && l.overlay == nil {
		args = append(args, "--read-only")
	}
	if l.device, err = run("losetup", args...); err != nil || r.Dir == "" {
		return l, l.device, err
	}
	e := &ext4{loop: l, disk: disk, dir: r.Dir, readOnly: r.ReadOnly}
	return e, l.device, e.start(ctx)
}

// attached reports whether the device is still ours. The kernel reuses its number.
func (l *loop) attached() bool { return backingFile(l.device) == l.image }

func backingFile(device string) string {
	b, _ := os.ReadFile("/sys/block/" + filepath.Base(device) + "/loop/backing_file") // absent while unused
	return strings.TrimSuffix(string(b), "\n")
}

// loadSize makes the kernel ask for the size of the file. Older loop drivers, such
// as that of Linux 6.1, use the cached size, which is 0 at first.
func (l *loop) loadSize() error {
	_, err := run("stat", "--format=%s", l.image)
	return err
}

func (l *loop) grow(context.Context) error {
	err := l.file.Resized()
	if err == nil && l.attached() {
		if err = l.loadSize(); err == nil {
			_, err = run("losetup", "--set-capacity", l.device)
		}
	}
	return err
}

func (l *loop) stop(stopOptions) error {
	if !l.attached() {
		return nil
	}
	if _, err := run("sync", l.device); err != nil && l.overlay == nil { // an overlay has nothing to lose
		return err
	}
	if _, err := run("losetup", "--detach", l.device); err != nil {
		return err
	}
	if persists(l.attached) {
		return errs.E("", errs.Busy, l.device+" is in use", nil).WithHint("close or unmount it and detach again, or use --force")
	}
	return nil
}

// persists reports whether a condition outlasts the kernel's asynchronous cleanup.
func persists(condition func() bool) bool {
	for deadline := time.Now().Add(2 * time.Second); condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			return true
		}
	}
	return false
}

// removeLoop removes the mount at dir, the loop device and the image file, as far as
// they exist. Those that are in use go away when they are closed.
func removeLoop(image, dir string) error {
	devices, err := filepath.Glob("/sys/block/loop*")
	if err != nil {
		return err
	}
	for _, device := range devices {
		if device = "/dev/" + filepath.Base(device); backingFile(device) != image {
			continue
		}
		if mountedAt(device, dir) {
			if _, err := run("umount", "--lazy", "--no-canonicalize", dir); err != nil {
				return err
			}
		}
		if _, err := run("losetup", "--detach", device); err != nil && backingFile(device) == image {
			return err
		}
	}
	_ = unix.Unmount(image, unix.MNT_DETACH) // if it stays mounted, Remove fails
	if err := os.Remove(image); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func mountedAt(device, dir string) bool {
	m, mounted, err := procfs.MountAt(dir)
	return err == nil && mounted && m.Source == device
}
