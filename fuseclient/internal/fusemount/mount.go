// Package fusemount creates and removes FUSE mounts: with mount(2), through
// fusermount3, or detached for a user namespace. It serves no requests.
package fusemount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// Device is the FUSE device.
const Device = "/dev/fuse"

// Subtype is shown by mount(8): "fuse.agentdrive".
const Subtype = "agentdrive"

// Options describe a mount.
type Options struct {
	Dir      string
	Source   string
	MaxWrite int
	ReadOnly bool
	// Replayed makes only the mount read-only, and not its file system, so that MountAgain gives a writable mount.
	Replayed   bool
	AllowOther bool
	Helper     bool // use fusermount3 even where mount(2) is allowed
}

// ResolveDir resolves dir and checks that it is a directory.
func ResolveDir(dir string) (string, error) {
	const op = "kernel.mount"
	real, err := filepath.EvalSymlinks(dir)
	switch {
	case errors.Is(err, unix.ENOTCONN):
		return "", errs.E(op, errs.Busy, dir+" is a mount whose daemon has exited", err).
			WithHint("umount -l " + dir)
	case errors.Is(err, os.ErrNotExist):
		return "", errs.E(op, errs.NotExist, dir, err)
	case err != nil:
		return "", errs.E(op, errs.IO, dir, err)
	}
	st, err := os.Stat(real)
	if err != nil {
		return "", errs.E(op, errs.IO, dir, err)
	}
	if !st.IsDir() {
		return "", errs.E(op, errs.NotDir, dir, nil)
	}
	return real, nil
}

// Mount opens the device and mounts it. Without the right to mount it asks
// fusermount3.
func Mount(cfg Options) (fd int, direct bool, err error) {
	if !cfg.Helper && os.Geteuid() == 0 {
		if cfg.ReadOnly && cfg.Replayed {
			if fd, err = attachNewTree(cfg); err == nil { // otherwise the mount works without events
				return fd, true, nil
			}
		}
		fd, err = mountDirect(cfg)
		if err == nil || !errors.Is(err, unix.EPERM) {
			return fd, true, err
		}
		// Root of a container without CAP_SYS_ADMIN.
	}
	fd, err = mountHelper(cfg)
	return fd, false, err
}

// mountDirect uses mount(2).
func mountDirect(cfg Options) (int, error) {
	const op = "kernel.mount"
	fd, err := unix.Open(Device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, noDevice(err)
	}
	opts := []string{
		fmt.Sprintf("fd=%d", fd), "rootmode=40000",
		fmt.Sprintf("user_id=%d", os.Geteuid()), fmt.Sprintf("group_id=%d", os.Getegid()),
		"default_permissions", fmt.Sprintf("max_read=%d", cfg.MaxWrite),
	}
	if cfg.AllowOther {
		opts = append(opts, "allow_other")
	}
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if cfg.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	if err := unix.Mount(cfg.Source, cfg.Dir, "fuse."+Subtype, flags, strings.Join(opts, ",")); err != nil {
		return -1, errors.Join(errs.E(op, errs.IO, cfg.Dir, err), unix.Close(fd))
	}
	return fd, nil
}
