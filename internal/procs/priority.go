package procs

import (
	"os"

	"golang.org/x/sys/unix"
)

// RaiseSessionPriority gives this process about nine times the processor time of another session, such as a mount
// daemon's, while they compete. It does nothing without root, outside Linux, or in a session that the process
// does not lead, such as a terminal's. In a cgroup with a CPU weight, that weight decides instead.
func RaiseSessionPriority() {
	if session, err := unix.Getsid(0); err != nil || session != os.Getpid() {
		return
	}
	if f, err := os.OpenFile("/proc/self/autogroup", os.O_WRONLY, 0); err == nil {
		_, _ = f.WriteString("-10") // a nice value
		_ = f.Close()
	}
}
