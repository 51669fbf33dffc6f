package e2e

import (
	"strings"
	"syscall"
	"testing"
)

// examine runs a program on the blocks of a detached volume.
func (v *testVolume) examine(command ...string) string {
	v.t.Helper()
	defer v.do("detach")
	device := v.attach("--raw", "--read-only").Device
	return strings.ReplaceAll(must(v.t, "/", append(command, device)...), device, "")
}

func volumeReadOnly(t *testing.T, v *testVolume) {
	v.attach(v.dir, "--read-only")
	if names := must(t, v.dir, "ls"); names != "lost+found\n" {
		t.Errorf("a blank volume shows %q", names)
	}
	v.do("detach")
	if used := v.used(); used != 0 {
		t.Errorf("a read-only attach stored %d bytes on a blank volume", used)
	}

	pid := v.attach(v.dir).Pid
	v.store("file", "only in the journal")
	v.c.KillWithHolder(pid)
	before := v.examine("cksum")
	a := v.attach(v.dir, "--read-only")
	check(t, syscall.Kill(a.Pid, syscall.SIGKILL))
	v.c.Gone(a.Pid)
	must(t, "/", "blockdev", "--flushbufs", a.Device) // so the next daemon has to supply the replayed blocks
	v.expect("file", "only in the journal")
	if try(v.dir, "sh", "-c", "mount -o remount,rw . && echo lost >file && sync file") == nil {
		t.Error("a write was acknowledged after a remount")
	}
	v.do("detach")
	if v.examine("cksum") != before || !strings.Contains(v.examine("dumpe2fs", "-h"), "needs_recovery") {
		t.Error("a read-only attach changed the volume")
	}
}
