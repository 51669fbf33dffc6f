package procfs

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Sighting is a mount in some mount namespace.
type Sighting struct {
	Dir  string
	Here bool // in the namespace of this process
	By   User // a process in the namespace
}

// String says where the mount is.
func (s Sighting) String() string {
	if s.Here {
		return s.Dir
	}
	return s.Dir + " in the mount namespace of " + s.By.String()
}

// MountsFrom lists the mounts of a block device in the namespaces of all processes
// that this one may examine. It does not touch the device.
func MountsFrom(device string) []Sighting {
	own, _ := os.Readlink("/proc/self/ns/mnt")
	procs, _ := filepath.Glob("/proc/[0-9]*")
	seen := map[string]bool{}
	var found []Sighting
	for _, proc := range append([]string{"/proc/" + strconv.Itoa(os.Getpid())}, procs...) {
		space, err := os.Readlink(proc + "/ns/mnt")
		if err != nil || seen[space] {
			continue
		}
		mounts, err := MountsOf(filepath.Base(proc))
		seen[space] = err == nil // otherwise the process has ended
		for _, m := range mounts {
			if m.Source == device {
				pid, _ := strconv.Atoi(filepath.Base(proc))
				name, _ := os.ReadFile(proc + "/comm")
				found = append(found, Sighting{m.Dir, space == own, User{pid, strings.TrimSpace(string(name))}})
			}
		}
	}
	return found
}
