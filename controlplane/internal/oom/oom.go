// Package oom counts the processes that the kernel has killed for lack of memory.
package oom

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Kills returns the count of a control group of either version, or 0 if it is unknown. In a container, "/" is its own group.
func Kills(group string) int {
	for _, file := range []string{"memory/" + group + "/memory.oom_control", group + "/memory.events"} {
		text, _ := os.ReadFile(filepath.Join("/sys/fs/cgroup", file)) // at most one of them exists
		for line := range strings.Lines(string(text)) {
			if n, ok := strings.CutPrefix(line, "oom_kill "); ok {
				if kills, err := strconv.Atoi(strings.TrimSpace(n)); err == nil {
					return kills
				}
			}
		}
	}
	return 0
}
