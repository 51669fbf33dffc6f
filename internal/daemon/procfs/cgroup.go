package procfs

import (
	"math"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
)

// Cgroup locates the control groups of a process. The zero value has no limit and is not frozen.
type Cgroup struct {
	Root    string // where the hierarchies are mounted
	Unified string // its path in cgroup v2
	Memory  string // its path in the memory hierarchy of cgroup v1
}

// CgroupOf goes through the first process if it can, because a container that shares the host's
// processes may have mounted only its own groups.
func CgroupOf(pid int) Cgroup {
	g := Cgroup{Root: "/proc/1/root/sys/fs/cgroup"}
	if _, err := os.Stat(g.Root); err != nil {
		g.Root = "/sys/fs/cgroup"
	}
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup") // the process may have ended
	for line := range strings.Lines(string(text)) {
		switch fields := strings.SplitN(strings.TrimSpace(line), ":", 3); {
		case len(fields) < 3, strings.HasPrefix(fields[2], "/.."): // outside this cgroup namespace
		case fields[1] == "":
			g.Unified = fields[2]
		case fields[1] == "memory":
			g.Memory = fields[2]
		}
	}
	return g
}

// MemoryLimit returns the lowest limit of the group and its ancestors in bytes, or math.MaxInt.
func (g Cgroup) MemoryLimit() int {
	hierarchy, group, file := "", g.Unified, "memory.max"
	if g.Memory != "" {
		hierarchy, group, file = "memory", g.Memory, "memory.limit_in_bytes"
	}
	limit := math.MaxInt
	for last := ""; group != last; group, last = path.Dir(group), group {
		if n, err := strconv.Atoi(g.read(hierarchy, group, file)); err == nil {
			limit = min(limit, n)
		}
	}
	return limit
}

// Frozen reports whether the group was told to freeze.
func (g Cgroup) Frozen() bool {
	hierarchy := ""
	if g.Memory != "" {
		hierarchy = "unified"
	}
	return g.Unified != "" && g.read(hierarchy, g.Unified, "cgroup.freeze") == "1"
}

func (g Cgroup) read(hierarchy, group, file string) string {
	text, _ := os.ReadFile(filepath.Join(g.Root, hierarchy, group, file)) // not every group has every controller
	return strings.TrimSpace(string(text))
}
