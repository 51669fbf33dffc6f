package oci

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
)

const freezeTimeout = 200 * time.Millisecond // requests wait meanwhile

// unifiedGroup is the sandbox's cgroup v2, which hybrid hosts have too. The v1
// freezer is not used: it also stops processes that hold locks in the kernel.
func unifiedGroup(id string) string {
	if hybrid := filepath.Join(cgroupRoot, "unified"); exists(filepath.Join(hybrid, "cgroup.controllers")) {
		return filepath.Join(hybrid, cgroupParent, id)
	}
	return filepath.Join(cgroupRoot, cgroupParent, id)
}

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
	state, err := os.ReadFile(filepath.Join(unifiedGroup(id), "cgroup.freeze"))
	return bytes.HasPrefix(state, []byte("1")), err
}

// Thaw implements node.Freezer.
func (r *Runtime) Thaw(id string) error {
	if r.IsVM(id) {
		return r.withVM(context.Background(), id, r.unpause)
	}
	group := unifiedGroup(id)
	_ = setControl(group, "memory.swap.max", "0") // absent without swap accounting
	if err := setControl(group, "cgroup.freeze", "0"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Freeze implements node.Freezer. A sandbox with a file open on a drive keeps
// running, because it may hold a lock that others wait for.
func (r *Runtime) Freeze(id string) (bool, error) {
	rec, err := r.read(id)
	if err != nil {
		return false, err
	}
	if rec.VM != nil {
		return r.freezeVM(id)
	}
	group := unifiedGroup(id)
	if busy, err := mayHoldLock(group, rec); busy || err != nil {
		return false, err
	}
	if err := setControl(group, "cgroup.freeze", "1"); err != nil {
		return false, err
	}
	if !awaitFrozen(group) {
		return false, r.Thaw(id)
	}
	if busy, err := mayHoldLock(group, rec); busy || err != nil { // opened since the first look
		return false, errors.Join(err, r.Thaw(id))
	}
	swapOut(id)
	return true, nil
}

func awaitFrozen(group string) bool {
	for deadline := time.Now().Add(freezeTimeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if events, _ := os.ReadFile(filepath.Join(group, "cgroup.events")); bytes.Contains(events, []byte("frozen 1")) {
			return true
		}
	}
	return false
}

// mayHoldLock is false under gVisor, whose locks never reach a drive.
func mayHoldLock(group string, rec record) (bool, error) {
	if rec.Gofer != 0 {
		return false, nil
	}
	return hasOpenDriveFile(group, rec.PID)
}

// hasOpenDriveFile reads only /proc, so it sends no request to a drive.
func hasOpenDriveFile(group string, initPID int) (bool, error) {
	mounts, err := procfs.MountsOf(strconv.Itoa(initPID))
	if err != nil {
		return false, err
	}
	var onDrive [][]byte
	for _, m := range mounts {
		if strings.HasPrefix(m.Type, "fuse") {
			onDrive = append(onDrive, fmt.Appendf(nil, "mnt_id:\t%d\n", m.ID))
		}
	}
	procs, err := os.ReadFile(filepath.Join(group, "cgroup.procs"))
	if err != nil || len(onDrive) == 0 {
		return false, err
	}
	for pid := range strings.FieldsSeq(string(procs)) {
		files, _ := filepath.Glob("/proc/" + pid + "/fdinfo/*") // the pattern is valid
		for _, file := range files {
			info, _ := os.ReadFile(file) // it may have been closed
			for _, mount := range onDrive {
				if bytes.Contains(info, mount) {
					return true, nil
				}
			}
		}
	}
	return false, nil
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
