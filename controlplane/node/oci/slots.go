package oci

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// A slot is a number that a sandbox has for itself on this host, whoever runs
// it: range of ids, addresses, device. It is a link to the sandbox's directory;
// /run is empty after a boot, as sandboxes are.
const slotDir = "/run/agentdrive/slots"

// Each sandbox has 65,536 user and group ids of its own, from a range that no
// distribution hands out to people, services or other containers.
const (
	firstID  = 0x70000000
	idsEach  = node.SandboxIDs
	maxSlots = network.Slots
)

func slotPath(n int) string { return filepath.Join(slotDir, strconv.Itoa(n)) }

// lockSlots must be held for every change of a slot. All agents of a host share the lock.
func lockSlots() (unlock func(), err error) {
	if err := os.MkdirAll(slotDir, 0o755); err != nil {
		return nil, errs.E("sandbox.slot", errs.IO, "", err)
	}
	lock, err := lockfile.Block(slotDir, os.O_RDONLY)
	if err != nil {
		return nil, errs.E("sandbox.slot", errs.IO, "", err)
	}
	return func() { lock.Close() }, nil
}

// claimSlot takes the lowest free slot for the sandbox in dir.
func claimSlot(dir string) (int, error) {
	unlock, err := lockSlots()
	if err != nil {
		return -1, err
	}
	defer unlock()
	for n := range maxSlots {
		err := os.Symlink(dir, slotPath(n))
		if errors.Is(err, fs.ErrExist) {
			if _, gone := os.Stat(slotPath(n)); !errors.Is(gone, fs.ErrNotExist) {
				continue
			}
			// The owner's directory was removed by hand, its agent with it.
			err = errors.Join(os.Remove(slotPath(n)), os.Symlink(dir, slotPath(n)))
		}
		if err != nil {
			return -1, errs.E("sandbox.slot", errs.IO, "", err)
		}
		return n, nil
	}
	return -1, errs.E("sandbox.slot", errs.NoSpace, "this host has reached its sandbox limit", nil)
}

// moveSlot renames the directory of the sandbox in slot n. The new name may be that of an empty directory.
func moveSlot(n int, from, to string) error {
	unlock, err := lockSlots()
	if err != nil {
		return err
	}
	defer unlock()
	next := filepath.Join(slotDir, "next")
	_ = os.Remove(next) // left by a crash
	if err := os.Symlink(to, next); err != nil {
		return err
	}
	if err := syscall.Rename(from, to); err != nil {
		return err
	}
	return os.Rename(next, slotPath(n))
}

// slotOf finds the slot of the sandbox in dir when there is no record, or -1.
func slotOf(dir string) int {
	entries, err := os.ReadDir(slotDir)
	if err != nil {
		return -1
	}
	for _, e := range entries {
		n, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if owner, err := os.Readlink(slotPath(n)); err == nil && owner == dir {
			return n
		}
	}
	return -1
}

// CallerOf returns the sandbox that has a user ID of the host, or the zero value.
func CallerOf(uid uint32) node.Caller {
	dir, err := os.Readlink(slotPath(int((uid - firstID) / idsEach)))
	if uid < firstID || err != nil {
		return node.Caller{}
	}
	return callerIn(dir)
}

func callerIn(dir string) node.Caller {
	c, r := node.Caller{ID: filepath.Base(dir)}, &Runtime{cfg: Config{Dir: filepath.Join(dir, "..", "..")}}
	if rec, err := r.read(c.ID); err == nil && rec.VM != nil {
		c.Name, c.Ancestors = rec.VM.Spec.Name, rec.VM.Ancestors
	}
	return c
}

// freeSlot gives back slot n of the sandbox in dir; somebody else's is left.
func freeSlot(n int, dir string) error {
	if n < 0 {
		return nil
	}
	unlock, err := lockSlots()
	if err != nil {
		return err
	}
	defer unlock()
	owner, err := os.Readlink(slotPath(n))
	if errors.Is(err, fs.ErrNotExist) || err == nil && owner != dir {
		return nil
	}
	if err == nil {
		err = os.Remove(slotPath(n))
	}
	if err != nil {
		return errs.E("sandbox.slot", errs.IO, "", err)
	}
	return nil
}
