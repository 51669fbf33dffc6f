package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// Attach goes by what the kernel has, not by its own record.
func volumeUnmounted(t *testing.T, v *testVolume) {
	v.attach(v.dir)
	write(t, v.dir+"/file", "kept")
	must(t, "/", "umount", v.dir)
	v.attach(v.dir)
	v.expect("file", "kept")

	open, err := os.Open(v.dir + "/file")
	check(t, err)
	must(t, "/", "umount", "--lazy", v.dir)
	v.fails("still in use", "detach")
	v.attach(v.dir)
	v.expect("file", "kept")
	open.Close()

	must(t, "/", "mount", "-t", "tmpfs", "cover", v.dir)
	v.fails("not visible", "attach", v.dir)
	must(t, "/", "umount", v.dir)
	v.do("detach")

	device := v.attach("--raw", "--read-only").Device
	must(t, "/", "losetup", "--detach", device)
	v.c.Eventually("removal of the device", func() bool { return !strings.Contains(must(t, "/", "losetup", "--list"), v.name+".img") })
	v.fsck()
}

// Detach refuses while anything else holds the filesystem, and changes nothing then.
func volumeHeld(t *testing.T, v *testVolume) {
	bound := v.dir + "-bound"
	v.attach(v.dir)
	must(t, "/", "mount", "--mkdir", "--bind", v.dir, bound)
	v.fails("mounted at ["+bound, "detach")
	write(t, bound+"/file", "through the bind mount")
	v.expect("file", "through the bind mount")
	must(t, "/", "umount", bound)

	other := exec.Command("sleep", "1000")
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS} // with private mounts
	check(t, other.Start())
	end := func() { other.Process.Kill(); other.Wait() }
	defer end()
	v.fails(fmt.Sprintf("namespace of sleep (%d)", other.Process.Pid), "detach")
	write(t, fmt.Sprintf("/proc/%d/root%s/file", other.Process.Pid, v.dir), "from the namespace")
	v.expect("file", "from the namespace")
	end()
	v.do("detach")
	v.fsck()

	// A forced detach flushes a filesystem that is only mounted elsewhere.
	v.attach(v.dir)
	must(t, "/", "sh", "-ec", `mount --bind "$0" "$1"; umount "$0"`, v.dir, bound)
	write(t, bound+"/file", "not synced")
	v.do("detach", "--force")
	must(t, "/", "umount", bound)
	v.attach(v.dir)
	v.expect("file", "not synced")
}
