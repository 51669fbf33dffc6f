package oci

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"agentdrive/controlplane/node/internal/freezer"

	"golang.org/x/sys/unix"
)

// unifiedGroup is the sandbox's cgroup v2.
func unifiedGroup(id string) string {
	return filepath.Join(freezer.Hierarchy(cgroupRoot), cgroupParent, id)
}

func freezerOf(id string) freezer.Group { return freezer.Group(unifiedGroup(id)) }

// CanFreeze reports whether this host has cgroup v2, which Freeze needs.
func (r *Runtime) CanFreeze() bool {
	return exists(filepath.Join(unifiedGroup(""), "..", "cgroup.controllers"))
}

// setControl writes to an existing file of a cgroup.
func setControl(dir, name, value string) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value)
	return errors.Join(err, f.Close())
}

// Frozen implements node.Freezer.
func (r *Runtime) Frozen(id string) (bool, error) {
	if !validID.MatchString(id) {
		return false, fs.ErrNotExist
	}
	if rec, err := r.read(id); err == nil && rec.VM != nil {
		return rec.VM.Frozen, nil
	}
	return freezerOf(r.containerOf(id)).Frozen()
}

// Thaw implements node.Freezer.
func (r *Runtime) Thaw(id string) error {
	if r.IsVM(id) {
		return r.withVM(context.Background(), id, r.unpause)
	}
	container := r.containerOf(id)
	_ = setControl(unifiedGroup(container), "memory.swap.max", "0") // absent without swap accounting
	return freezerOf(container).Thaw()
}

// Freeze implements node.Freezer.
func (r *Runtime) Freeze(id string) (bool, error) {
	rec, err := r.read(id)
	if err != nil {
		return false, err
	}
	if rec.VM != nil {
		return r.freezeVM(id)
	}
	initPID := rec.PID
	if rec.Gofer != 0 { // gVisor's locks never reach a drive
		initPID = 0
	}
	frozen, err := freezerOf(rec.container()).Freeze(initPID)
	if frozen {
		swapOut(rec.container())
	}
	return frozen, err
}

// swapOut moves a frozen sandbox's memory to the host's swap, if there is any. It
// runs in the background and is best effort: the kernel reports partial success as an error.
func swapOut(id string) {
	var host unix.Sysinfo_t
	if unix.Sysinfo(&host) != nil || host.Freeswap == 0 {
		return
	}
	group := unifiedGroup(id)
	used, err := os.ReadFile(filepath.Join(group, "memory.current"))
	if err != nil {
		go setControl(filepath.Join(cgroupRoot, "memory", cgroupParent, id), "memory.force_empty", "1")
	} else if setControl(group, "memory.swap.max", "max") == nil {
		go setControl(group, "memory.reclaim", string(used))
	}
}
