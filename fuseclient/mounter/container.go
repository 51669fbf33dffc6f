package mounter

import (
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
)

// container identifies the processes of a container. The zero value contains none.
type container struct {
	PIDNamespace uint64 // the inode number
	// Cgroup is needed for gVisor, whose kernel and file server are in different namespaces.
	Cgroup procfs.Cgroup
}

// containerOf returns the container of a process, without what that has in common with the caller.
func containerOf(pid int) (c container) {
	if chain := pidNamespaces(pid); len(chain) > 1 {
		c.PIDNamespace = chain[0]
	}
	if g := procfs.CgroupOf(pid); g != procfs.CgroupOf(os.Getpid()) && (len(g.Unified) > 1 || len(g.Memory) > 1) {
		c.Cgroup = g
	}
	return c
}

// Contains reports whether a process is in the container, or in one that is nested there.
func (c container) Contains(pid int) bool {
	return slices.Contains(pidNamespaces(pid), c.PIDNamespace) || procfs.CgroupOf(pid) == c.Cgroup
}

// pidNamespaces returns the namespace of a process, and then its ancestors up to that of the caller.
func pidNamespaces(pid int) (chain []uint64) {
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	for err == nil {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil {
			chain = append(chain, st.Ino)
		}
		child := fd
		fd, err = unix.IoctlRetInt(child, unix.NS_GET_PARENT)
		_ = unix.Close(child) // nothing was written
	}
	return chain
}
