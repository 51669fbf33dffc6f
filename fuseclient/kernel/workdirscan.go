//go:build linux

package kernel

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/metaserver/meta"
)

// workDir is a working directory in one mount, and the processes that use it.
type workDir struct {
	ino   meta.Ino
	users []caller
}

// workDirScan is the result of a pass over all processes. Mounts share it, so it must not be changed.
type workDirScan struct {
	byDevice map[string][]*workDir
	took     time.Duration
}

// workDirScanner finds the working directories of the host's processes. After an election, or a rename
// in a shared drive, hundreds of mounts need a scan at once. If each made its own, they would take the
// processors from the servers and cause another election. So a daemon's mounts share scans, and daemons take turns.
type workDirScanner struct {
	lockFile string // the daemon that is scanning has locked this file
	pass     func() map[string][]*workDir

	mu    sync.Mutex // held during a scan; guards last
	begun atomic.Uint64
	last  workDirScan
}

var hostWorkDirs = workDirScanner{lockFile: "/proc", pass: listWorkDirs}

// workDirs lists the working directories on a device, for a caller that cannot wait for other daemons.
func workDirs(dev string) []*workDir { return hostWorkDirs.scan().byDevice[dev] }

// scan returns a scan that began after the call. It does not wait for other daemons.
func (s *workDirScanner) scan() workDirScan { return s.scanAfter(s.begun.Load()) }

// scanAfter returns a scan that is newer than the first n.
func (s *workDirScanner) scanAfter(n uint64) workDirScan {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.begun.CompareAndSwap(n, n+1) {
		start := time.Now()
		s.last.byDevice = s.pass()
		s.last.took = time.Since(start)
	}
	return s.last
}

// A daemon that is stopped during its scan keeps the lock. The others scan anyway after these
// attempts, which take at most 41 s.
const (
	lockAttempts   = 12
	firstLockPause = 10 * time.Millisecond
)

// scanWithHostLock is scan, but waits while another daemon scans. The result is empty if ended is closed meanwhile.
func (s *workDirScanner) scanWithHostLock(ended <-chan struct{}) workDirScan {
	n := s.begun.Load()
	lock, err := os.Open(s.lockFile)
	if err != nil {
		return s.scanAfter(n)
	}
	defer lock.Close() // unlocks it
	for attempt := range lockAttempts {
		if s.begun.Load() != n || unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) != unix.EWOULDBLOCK {
			break
		}
		select {
		case <-time.After(rand.N(firstLockPause << attempt)):
		case <-ended:
			return workDirScan{}
		}
	}
	return s.scanAfter(n)
}

// listWorkDirs lists the working directories by device. It causes no request.
func listWorkDirs() map[string][]*workDir {
	byDevice, found := map[string][]*workDir{}, map[[3]uint64]*workDir{}
	all, _ := os.ReadDir("/proc") // use whatever could be read
	for _, e := range all {
		pid, err := strconv.ParseUint(e.Name(), 10, 32)
		if err != nil {
			continue
		}
		var st unix.Statx_t
		err = unix.Statx(unix.AT_FDCWD, caller(pid).path("cwd"), unix.AT_STATX_DONT_SYNC,
			unix.STATX_INO|unix.STATX_MNT_ID, &st)
		if err != nil {
			continue
		}
		key := [3]uint64{unix.Mkdev(st.Dev_major, st.Dev_minor), st.Mnt_id, st.Ino} // Mnt_id is 0 before Linux 5.8
		if found[key] == nil {
			device := fusemount.DeviceName(&st)
			found[key] = &workDir{ino: meta.Ino(st.Ino)}
			byDevice[device] = append(byDevice[device], found[key])
		}
		found[key].users = append(found[key].users, caller(pid))
	}
	return byDevice
}
