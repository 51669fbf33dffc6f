package oci

import (
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

// AllowExec lets programs run from a directory on a mount with noexec, as hardened hosts have for /var.
// It covers the directory with a copy of its mount, in the mount namespace of the calling thread.
func AllowExec(dir string) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil || disk.Flags&unix.ST_NOEXEC == 0 {
		return nil // the users of a missing directory report it
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err == nil {
		defer unix.Close(tree)
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NOEXEC})
	}
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
	}
	if err != nil {
		return errs.E("", errs.Unsupported, dir+" is mounted with noexec, which cannot be lifted", err).
			WithHint("remount it with exec, or choose another data directory")
	}
	return nil
}

// CheckExec runs a script from a new directory in parent, as sandboxes run their first process.
func CheckExec(parent string) error {
	dir, err := os.MkdirTemp(parent, ".agentdrive-probe")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	script := filepath.Join(dir, "script")
	if err := os.WriteFile(script, []byte("#!/bin/sh\n"), 0o700); err != nil {
		return err
	}
	return thread.Run(func() error {
		if err := unshareMounts(); err != nil {
			return err
		}
		if err := AllowExec(dir); err != nil {
			return err
		}
		return exec.Command(script).Run()
	})
}
