package podhost

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"agentdrive/controlplane/node/podinit"
)

// inPod calls f for the processes of a pod until it returns false. It goes by
// cgroups, which a workload cannot choose.
func inPod(uid string, f func(pid int, cgroups string) bool) error {
	entries, err := os.ReadDir("/proc")
	systemd := strings.ReplaceAll(uid, "-", "_")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		cgroups := read(pid, "cgroup")
		if (strings.Contains(cgroups, "pod"+uid) || strings.Contains(cgroups, "pod"+systemd)) && !f(pid, cgroups) {
			break
		}
	}
	return err
}

// read returns "" for a process that has ended.
func read(pid int, file string) string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + file)
	return string(text)
}

func podRuns(uid string) (running bool, err error) {
	err = inPod(uid, func(int, string) bool { running = true; return false })
	return running, err
}

// firstProcess finds pod-init in a container, or returns 0. It is not among the
// node's processes under gVisor or Kata.
func firstProcess(uid, container string) (first int, err error) {
	if container == "" {
		return 0, nil
	}
	err = inPod(uid, func(pid int, cgroups string) bool {
		if !strings.Contains(cgroups, container) || read(pid, "cmdline") != strings.Join(podinit.Command, "\x00")+"\x00" {
			return true
		}
		for line := range strings.Lines(read(pid, "status")) {
			if pids := strings.Fields(line); slices.Index(pids, "NSpid:") == 0 && len(pids) == 3 && pids[2] == "1" {
				first = pid
			}
		}
		return first == 0
	})
	return first, err
}
