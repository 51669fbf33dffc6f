//go:build linux

package watchers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// startWatcher starts a process that has a watch on a new directory.
func startWatcher(t *testing.T) (pid uint32, device string, ino uint64) {
	t.Helper()
	fd, initErr := unix.InotifyInit1(unix.IN_CLOEXEC)
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	_, addErr := unix.InotifyAddWatch(fd, t.TempDir(), unix.IN_CREATE)
	info, infoErr := os.ReadFile(fmt.Sprint("/proc/self/fdinfo/", fd))
	child := exec.Command("sleep", "600")
	child.ExtraFiles = []*os.File{events}
	if err := errors.Join(initErr, addErr, infoErr, child.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = child.Process.Kill(), child.Wait() })
	for name, inodes := range watchedInodes(nil).add(string(info)) {
		for watched := range inodes {
			device, ino = name, watched
		}
	}
	return uint32(child.Process.Pid), device, ino
}

func (v *survey) names(pid uint32) bool {
	return slices.ContainsFunc(v.Watchers, func(w watcher) bool { return w.PID == pid })
}

// postponeFull stores the survey with a cost after which no full pass is due during a test.
func (s *surveyor) postponeFull() {
	s.Full.Cost = time.Hour
	s.store()
}

func TestMountLearnsOfAWatchFromAnotherDaemon(t *testing.T) {
	before := time.Now()
	_, device, ino := startWatcher(t)
	after := time.Now()
	other := surveyor{file: filepath.Join(t.TempDir(), "survey")}
	other.update(1, false)
	other.postponeFull()

	m := &Mount{device: device, activeSince: before.Add(-time.Hour)}
	s := scanner{mounts: map[*Mount]bool{m: true}, processes: map[uint32]*process{}, surveyor: surveyor{file: other.file}}
	s.scan()
	if w := m.Watches(); !w.Inodes[ino] || w.Since.After(after) {
		t.Errorf("inode %d was watched before %v, but the mount has %+v", ino, after, w)
	}
	if !s.surveyor.Full.Start.Equal(other.Full.Start) {
		t.Error("the second daemon has examined all processes again")
	}
	if m.awaitsFullScan() {
		t.Error("the idle mount still waits for a full scan")
	}
}

func TestQuickPassFindsNewProcesses(t *testing.T) {
	var v survey
	v.examine(time.Now(), lastProcessID(), true)
	pid, _, _ := startWatcher(t)
	v.examine(time.Now(), lastProcessID(), false)
	if !v.names(pid) {
		t.Errorf("process %d is not in %+v", pid, v)
	}
	if start := startOf(pid); start.IsZero() || start.After(time.Now()) {
		t.Errorf("the process started at %v", start)
	}
	if !isBetween(5, 32000, 10) || !isBetween(32001, 32000, 10) || isBetween(11, 32000, 10) || isBetween(7, 7, 7) {
		t.Error("process ids that wrap around are misjudged")
	}
}

func TestSurveyRecovers(t *testing.T) {
	pid, _, _ := startWatcher(t)
	past, future := time.Now().Add(-claimTime).Format(time.RFC3339), time.Now().Add(time.Hour).Format(time.RFC3339)
	for name, content := range map[string]string{
		"damaged file":   `{"Watchers":[`,
		"killed daemon":  `{"ClaimedAt":"` + past + `"}`,
		"clock set back": `{"Full":{"Start":"` + future + `"},"Quick":{"Start":"` + future + `"}}`,
	} {
		s := surveyor{file: filepath.Join(t.TempDir(), "survey")}
		if err := os.WriteFile(s.file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		s.update(1, false)
		if !s.names(pid) {
			t.Errorf("%s: process %d is not in %+v", name, pid, s.survey)
		}
	}
	s := surveyor{file: "/dev/null/survey"}
	s.update(1, false)
	if !s.names(pid) {
		t.Errorf("without a file, process %d is not in %+v", pid, s.survey)
	}
}

func TestSurveyIsNotSharedWithOtherUsers(t *testing.T) {
	for _, open := range []string{".", "agentdrive"} {
		dir := t.TempDir()
		if err := os.Chmod(dir, 0o700); err != nil || surveyFile(dir) == "" {
			t.Fatalf("no survey in a private directory: %v", err)
		}
		if err := os.Chmod(filepath.Join(dir, open), 0o777); err != nil || surveyFile(dir) != "" {
			t.Errorf("the survey is used although all users can write to %q: %v", open, err)
		}
	}
}
