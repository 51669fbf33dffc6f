package testnet

import (
	"os"
	"runtime"
	"strings"
	"syscall"
)

// IsolateMounts executes the binary again in a private mount namespace, so that the
// namespaces of other tests get no copies of our mounts. It drops its copies of theirs.
// On a host that forbids mounts it does nothing.
func IsolateMounts() error {
	if os.Getenv("TEST_OWN_MOUNTS") != "" {
		return nil
	}
	runtime.LockOSThread()
	if syscall.Unshare(syscall.CLONE_NEWNS) != nil || syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "") != nil {
		return nil
	}
	mounts, _ := os.ReadFile("/proc/thread-self/mounts")
	for line := range strings.Lines(string(mounts)) {
		if m := strings.Fields(line); strings.HasPrefix(m[1], os.TempDir()+"/") {
			syscall.Unmount(m[1], syscall.MNT_DETACH)
		}
	}
	return syscall.Exec("/proc/self/exe", os.Args, append(os.Environ(), "TEST_OWN_MOUNTS=1"))
}
