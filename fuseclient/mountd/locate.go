//go:build linux

package mountd

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Locate returns the registry of the daemon that serves the mount at or above dir,
// whichever data directory it was started with. It returns r if it finds none.
func (r Registry) Locate(dir string) Registry {
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if live, _ := r.alive(Key(dir)); live { // the caller's next call reports errors
			return r
		}
		if m, ok, _ := procfs.MountAt(dir); !ok || m.Type != FSType {
			continue
		}
		// A daemon keeps its lock file open. Other users' processes are not trusted.
		processes, _ := filepath.Glob("/proc/[0-9]*")
		for _, process := range processes {
			var st unix.Stat_t
			if unix.Stat(process, &st) != nil || int(st.Uid) != os.Geteuid() {
				continue
			}
			fds, _ := os.ReadDir(process + "/fd") // the process may have exited
			for _, fd := range fds {
				file, _ := os.Readlink(process + "/fd/" + fd.Name())
				if found := Registry(filepath.Dir(file)); file == found.file(Key(dir), ".lock") {
					if live, _ := found.alive(Key(dir)); live {
						return found
					}
				}
			}
		}
		break
	}
	return r
}

// umountUnregistered unmounts a directory of which r has no record, provided that
// its daemon is dead or mode is Force.
func (r Registry) umountUnregistered(ctx context.Context, dir string, mode Mode) (Outcome, error) {
	switch ours, err := mountedHere(dir); {
	case err != nil:
		return Outcome{}, err
	case !ours:
		return Outcome{}, notMounted("umount", dir)
	case mode != Force && !disconnected(ctx, dir):
		return Outcome{}, errs.E("umount", errs.NotExist, dir+" is not a mount of this data directory", nil).
			WithHint("pass the --data it was mounted with, or --force to unmount without flushing")
	}
	return r.bury(dir, mode)
}

// disconnected reports whether the kernel has lost the daemon of the mount on dir.
// A live daemon may block while its servers are down, so the wait is bounded.
func disconnected(ctx context.Context, dir string) bool {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- unix.Statfs(dir, new(unix.Statfs_t)) }()
	select {
	case err := <-result:
		return errors.Is(err, unix.ENOTCONN)
	case <-ctx.Done():
		return false
	}
}
