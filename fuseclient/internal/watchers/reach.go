//go:build linux

package watchers

import (
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
)

// ServesHiddenUsers reports whether a mount in this process's namespace is open to programs that this process
// cannot examine. Such a program can add a watch without any request, while the kernel has the attributes cached.
// So its first request comes too late to learn of it.
func ServesHiddenUsers(device string, allowOther bool) bool {
	if allowOther && !mayExamineOtherUsers() {
		return true
	}
	if !inContainer() {
		return false
	}
	mounts, _ := procfs.Mounts() // without /proc, no replay is possible either
	return isInSharedVolume(mounts, device)
}

func mayExamineOtherUsers() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<unix.CAP_SYS_PTRACE) != 0
}

// inContainer reports whether there are processes outside this process's namespace.
func inContainer() bool {
	const initialNamespace = "pid:[4026531836]" // PROC_PID_INIT_INO
	namespace, err := os.Readlink("/proc/self/ns/pid")
	return err == nil && namespace != initialNamespace
}

// isInSharedVolume reports whether a device is mounted in a volume that propagates its mounts, as with
// "docker run -v /mnt:/mnt:rshared". The root filesystem does not count: systemd marks it as shared in
// every container that it runs in, but no runtime passes its mounts on to the host.
func isInSharedVolume(mounts []procfs.Mount, device string) bool {
	return slices.ContainsFunc(mounts, func(m procfs.Mount) bool {
		return m.Device == device && slices.ContainsFunc(mounts, func(parent procfs.Mount) bool {
			return parent.ID == m.Parent && parent.Shared && parent.Dir != "/"
		})
	})
}
