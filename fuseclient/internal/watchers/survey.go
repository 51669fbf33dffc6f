//go:build linux

package watchers

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// survey says which processes of the host have watches. Finding those costs the same for one mount as for
// all, so the daemons of a host share one survey in a file. Whichever daemon finds it out of date renews it.
//
// Nothing is locked, so a daemon that is stopped or killed holds up no other. If two daemons renew the survey
// at once, one result is lost. The other still says truly when all processes were last examined.
type survey struct {
	Watchers []watcher
	// Full is the last examination of all processes, and Quick that of the new ones.
	Full, Quick pass
	// LastPIDs are the newest process ids at the last two passes, the older first. A program such as
	// inotifywait adds its watch just after it starts, so each new process is examined in two passes.
	LastPIDs [2]uint32
	// ClaimedAt is when a daemon began to renew the survey, or zero if it has finished.
	ClaimedAt time.Time
}

// watcher is a process that has had watches on a device.
type watcher struct {
	PID    uint32
	Device string
	Since  time.Time // before the first of them was added
}

type pass struct {
	Start time.Time
	Cost  time.Duration // processor time
}

// claimTime is how long the other daemons leave a renewal to the daemon that has begun it.
const claimTime = 2 * time.Second

func (v *survey) fullDue(activeMounts int) time.Time {
	return v.Full.Start.Add(pauseAfter(v.Full.Cost, activeMounts))
}

// examine makes a pass over all processes, or over the new ones. lastPID was read after now.
func (v *survey) examine(now time.Time, lastPID uint32, full bool) {
	previous := v.Watchers
	if full {
		v.Watchers = nil
	}
	cost := processorTime(func() {
		pids, _ := numericEntries("/proc") // use whatever could be read
		for _, pid := range pids {
			if full || isBetween(pid, v.LastPIDs[0], lastPID) {
				v.examineProcess(pid, previous)
			}
		}
	})
	v.LastPIDs = [2]uint32{v.LastPIDs[1], lastPID}
	if v.Full.Start.IsZero() {
		v.LastPIDs[0] = lastPID
	}
	if full {
		v.Full, v.Quick.Start = pass{now, cost}, now
	} else {
		v.Quick = pass{now, cost}
	}
}

func (v *survey) examineProcess(pid uint32, previous []watcher) {
	watches, _ := watchesOf(pid) // a mount notices by itself if it cannot examine one of its users
	for device := range watches {
		found := watcher{pid, device, v.Full.Start}
		isSame := func(w watcher) bool { return w.PID == pid && w.Device == device }
		if i := slices.IndexFunc(previous, isSame); i >= 0 {
			found = previous[i]
		}
		if !slices.ContainsFunc(v.Watchers, isSame) {
			v.Watchers = append(v.Watchers, found)
		}
	}
}

// isBetween reports whether a process id was given out after one id and up to another. The ids wrap around.
func isBetween(pid, after, last uint32) bool { return pid-after-1 < last-after }

// surveyor keeps this process's copy of the survey.
type surveyor struct {
	survey
	file string // if it is empty or cannot be written, this process surveys for itself
}

func runtimeDir() string {
	if os.Geteuid() == 0 {
		return "/run"
	}
	return os.Getenv("XDG_RUNTIME_DIR")
}

// surveyFile names the file, below dir, of the daemons that can examine the same processes as this one.
func surveyFile(dir string) string {
	view, err := viewOfProcesses()
	if err != nil || !filepath.IsAbs(dir) || !isOwnDir(dir) {
		return ""
	}
	dir = filepath.Join(dir, "agentdrive")
	if os.MkdirAll(dir, 0o755) != nil || !isOwnDir(dir) {
		return ""
	}
	return filepath.Join(dir, "watchers-"+view+".json")
}

// isOwnDir reports whether only this user can write to a directory. With XDG_RUNTIME_DIR=/tmp, for
// example, another user could leave a survey that hides the watches.
func isOwnDir(dir string) bool {
	var stat unix.Stat_t
	return unix.Stat(dir, &stat) == nil && int(stat.Uid) == os.Geteuid() && stat.Mode&(unix.S_IWGRP|unix.S_IWOTH) == 0
}

// update reads the survey, and renews it if that is due or forced.
func (s *surveyor) update(activeMounts int, force bool) {
	s.load()
	now, lastPID := time.Now(), lastProcessID()
	full := force || !now.Before(s.fullDue(activeMounts))
	quick := s.LastPIDs != [2]uint32{lastPID, lastPID} && now.Sub(s.Quick.Start) >= quickPauseAfter(s.Quick.Cost, activeMounts)
	if !force && (!full && !quick || now.Sub(s.ClaimedAt) < claimTime) {
		return
	}
	s.ClaimedAt = now
	s.store()
	s.examine(now, lastPID, full)
	s.ClaimedAt = time.Time{}
	s.store()
}

// load takes the file's survey, unless that is older than this process's.
func (s *surveyor) load() {
	var shared survey
	data, _ := os.ReadFile(s.file) // decoding fails then
	if s.isFromFuture() {
		s.survey = survey{}
	}
	if json.Unmarshal(data, &shared) == nil && !shared.isFromFuture() && !shared.Quick.Start.Before(s.Quick.Start) {
		s.survey = shared
	}
}

// isFromFuture reports whether the clock has been set back since the survey. No pass would be due then.
func (v *survey) isFromFuture() bool {
	return time.Until(v.Quick.Start) > 0 || time.Until(v.ClaimedAt) > 0
}

// store replaces the file. A failure only makes the other daemons repeat the work.
func (s *surveyor) store() {
	data, err := json.Marshal(&s.survey)
	if s.file == "" || err != nil || os.MkdirAll(filepath.Dir(s.file), 0o755) != nil {
		return
	}
	temporary := s.file + "." + strconv.Itoa(os.Getpid())
	if os.WriteFile(temporary, data, 0o600) != nil || os.Rename(temporary, s.file) != nil {
		_ = os.Remove(temporary)
	}
}
