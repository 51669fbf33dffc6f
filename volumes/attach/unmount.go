package attach

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// stopOptions are the arguments of opDetach.
type stopOptions struct {
	// IgnoreCopies disregards the copy of the mount that a private mount namespace
	// gets when it is created, unless a process uses it.
	IgnoreCopies bool `json:"ignore_copies"`
	// EvenIfBusy flushes and releases a volume that is in use. Older daemons refuse.
	EvenIfBusy bool `json:"even_if_busy,omitempty"`
}

// filesystemActive reports whether anything keeps the ext4 filesystem on a device
// alive: a mount in any namespace, or a file that is open after a lazy unmount.
func filesystemActive(device string) bool {
	_, err := os.Stat("/proc/fs/ext4/" + filepath.Base(device))
	return err == nil
}

func (e *ext4) active() bool { return e.attached() && filesystemActive(e.device) }

func (e *ext4) stop(o stopOptions) error {
	wasMounted := mountedAt(e.device, e.dir)
	if err := e.unmount(); err != nil {
		return err
	}
	var others []procfs.Sighting
	if e.active() {
		others = procfs.MountsFrom(e.device)
	}
	if len(others) == 0 && !persists(e.active) {
		return e.loop.stop(o)
	}
	if !wasMounted {
		return e.syncElsewhere(others)
	}
	if err := e.mount(); err != nil { // a refused detach changes nothing
		return err
	}
	if !o.IgnoreCopies || !e.onlyIdleCopies(others) {
		return e.syncBusy(errHeld(e.device, others))
	}
	// Making the filesystem read-only leaves it clean, and fails if a file is open for writing.
	if _, err := run("mount", "-o", "remount,ro", e.dir); err != nil {
		return e.syncBusy(errHeld(e.device, others))
	}
	return e.unmount()
}

func (e *ext4) onlyIdleCopies(others []procfs.Sighting) bool {
	// A container that has the host's root at /host sees the copy below that.
	deliberate := func(s procfs.Sighting) bool { return s.Here || !strings.HasSuffix(s.Dir, e.dir) }
	return !slices.ContainsFunc(others, deliberate) && len(procfs.Users(e.dir)) == 0
}

func (e *ext4) unmount() error {
	if !mountedAt(e.device, e.dir) {
		return nil
	}
	if _, err := run("umount", e.dir); err != nil {
		return e.syncBusy(errs.E("", errs.Busy, fmt.Sprintf("%s is in use by %v", e.dir, procfs.Users(e.dir)), err).
			WithHint("stop the programs that use it, or use --force"))
	}
	return nil
}

func errHeld(device string, mounts []procfs.Sighting) error {
	if len(mounts) == 0 {
		const users = "open files or a namespace without processes"
		return errs.E("", errs.Busy, "the filesystem on "+device+" is still in use, by "+users, nil).
			WithHint("stop the programs that use it, or use --force")
	}
	return errs.E("", errs.Busy, fmt.Sprintf("the filesystem on %s is still in use: it is mounted at %v", device, mounts), nil).
		WithHint("unmount it there, or use --force")
}

// syncBusy writes back a filesystem that stays mounted, and returns busy.
func (e *ext4) syncBusy(busy error) error {
	if _, err := run("sync", "--file-system", e.dir); err != nil {
		return err
	}
	return busy
}

// syncElsewhere is syncBusy for a filesystem that has left its mount point. It
// reaches the filesystem through a temporary mount.
func (e *ext4) syncElsewhere(others []procfs.Sighting) error {
	aside := *e
	aside.dir = e.image + ".sync"
	if err := os.MkdirAll(aside.dir, 0o700); err != nil {
		return err
	}
	defer os.Remove(aside.dir)
	busy := errHeld(e.device, others)
	if !mountedAt(e.device, aside.dir) && aside.mount() != nil {
		return busy // it was made read-only, so there is nothing to write
	}
	busy = aside.syncBusy(busy)
	if err := aside.unmount(); err != nil {
		return err
	}
	return busy
}
