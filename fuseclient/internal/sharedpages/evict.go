//go:build linux

package sharedpages

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/metaserver/meta"
)

// evictionWait is how long the other readers of a content file wait for killed processes to exit.
const evictionWait = 5 * time.Second

// evict handles shares that must not see the pages that the file's other shares need. Linux cannot take a handle
// away, so it kills their holders. It reports whether the caller should wait for that, or else fail. The caller holds mu.
func (f *contentFile) evict(excluded []*share) (wait bool) {
	if !slices.ContainsFunc(f.shares, func(s *share) bool { return !s.denied && !slices.Contains(excluded, s) }) {
		return false
	}
	for _, s := range excluded {
		if s.evictedAt.IsZero() {
			s.evictedAt = time.Now()
			go s.killHolders()
		}
	}
	return !slices.ContainsFunc(excluded, func(s *share) bool { return time.Since(s.evictedAt) > evictionWait })
}

// killHolders scans the processes until the share has ended, because a holder can fork during a scan.
func (s *share) killHolders() {
	p, sandbox := s.sharer.pages, s.sharer.cfg.Sandbox
	// While the share has a handle, the kernel cannot give the mount's device number to another file system.
	isExcluded := func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		if !s.changed && !s.denied && !s.Unmounted {
			s.evictedAt = time.Time{}
		}
		return s.handles > 0 && !s.evictedAt.IsZero() && !p.mount.HasEnded()
	}
	handled := map[int]bool{os.Getpid(): true}
	for pause := 50 * time.Millisecond; isExcluded(); pause = min(2*pause, time.Minute) {
		dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
		for _, dir := range dirs {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			process, err := unix.PidfdOpen(pid, 0)
			if err != nil {
				continue
			}
			switch {
			case handled[pid] || !holdsFile(dir, s.Device, s.Ino) || !isExcluded():
			case sandbox == nil || !sandbox.Contains(pid):
				handled[pid] = true
				p.cfg.Logger.Error("a process outside the sandbox holds the shared pages of a file which was overwritten; "+
					"other sandboxes cannot read the file until that process closes it", "pid", pid, "device", s.Device, "inode", uint64(s.Ino))
			case unix.PidfdSendSignal(process, unix.SIGKILL, nil, 0) == nil:
				handled[pid] = true
				p.kills.Inc()
				p.cfg.Logger.Warn("killed a process that held the shared pages of a file which was overwritten after an unmount, "+
					"a revocation or the loss of its lock", "pid", pid, "device", s.Device, "inode", uint64(s.Ino))
			}
			isolated.Close(process)
		}
		time.Sleep(pause)
	}
}

// holdsFile reports whether the process with a directory in /proc has an inode open or mapped.
func holdsFile(dir, device string, ino meta.Ino) bool {
	var major, minor uint32
	_, _ = fmt.Sscanf(device, "%d:%d", &major, &minor)
	mappings, _ := os.ReadFile(dir + "/maps") // the process may have exited
	for line := range strings.Lines(string(mappings)) {
		if f := strings.Fields(line); len(f) > 4 && f[4] == fmt.Sprint(uint64(ino)) && f[3] == fmt.Sprintf("%02x:%02x", major, minor) {
			return true
		}
	}
	descriptors, _ := filepath.Glob(dir + "/fd/*")
	return slices.ContainsFunc(descriptors, func(path string) bool {
		var st unix.Statx_t
		return unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st) == nil &&
			st.Ino == uint64(ino) && fusemount.DeviceName(&st) == device
	})
}
