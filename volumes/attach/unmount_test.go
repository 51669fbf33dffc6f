package attach

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// Attach goes by what the kernel has, not by its own record.
func TestUnmountedBehindOurBack(t *testing.T) {
	f := newFixture(t)
	f.mount()
	f.write("kept")
	f.sh(`umount "$0"`, f.dir)
	f.wantState(volumes.Failed, "was unmounted")
	f.mount()
	f.wantFile("kept")

	open := f.open(f.dir + "/file")
	f.sh(`umount --lazy "$0"`, f.dir)
	f.wantError(f.tryDetach(), errs.Busy, "still in use, by open files")
	f.mount()
	f.wantFile("kept")
	open.Close()

	f.sh(`mount -t tmpfs cover "$0"`, f.dir)
	f.wantError(f.try(Request{Dir: f.dir}), errs.Busy, "not visible")
	f.sh(`umount "$0"`, f.dir)
	f.detach(Clean, "")

	a := f.attach(Request{ReadOnly: true})
	f.sh(`losetup --detach "$0"`, a.Device)
	f.eventually("the removal of the device", func() bool { return !f.host.Present(a) })
	f.wantState(volumes.Failed, "loop device was removed")
	f.examine(`e2fsck -fn "$0"`)
	f.wantNothingLeft()
}

// container runs a script in a private mount namespace, which lasts until end.
func (f *fixture) container(script string, args ...string) (pid int, end func()) {
	f.Helper()
	cmd := exec.Command("sh", append([]string{"-ec", script + "; echo; exec sleep infinity"}, args...)...)
	cmd.SysProcAttr, cmd.Stderr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}, f.Output()
	ready, err := cmd.StdoutPipe()
	f.check(err)
	f.check(cmd.Start())
	end = sync.OnceFunc(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	f.Cleanup(end)
	_, err = ready.Read(make([]byte, 1))
	f.check(err)
	return cmd.Process.Pid, end
}

func TestRefusedDetachChangesNothing(t *testing.T) {
	f := newFixture(t)
	f.mount()
	f.write("kept")
	open := f.open(f.dir + "/file")
	f.wantError(f.tryDetach(), errs.Busy, f.dir+" is in use")
	open.Close()

	bound := *f
	bound.dir += "-bound"
	f.sh(`mount --mkdir --bind "$0" "$1"`, f.dir, bound.dir)
	f.wantError(f.tryDetach(), errs.Busy, "mounted at ["+bound.dir)
	bound.write("through the bind mount")
	f.wantFile("through the bind mount")
	f.sh(`umount "$0"`, bound.dir)

	pid, end := f.container(":")
	f.wantError(f.tryDetach(), errs.Busy, fmt.Sprintf("(%d)", pid))
	f.check(os.WriteFile(fmt.Sprintf("/proc/%d/root%s/file", pid, f.dir), []byte("from the namespace"), 0))
	f.wantFile("from the namespace")
	end()
	f.wantState(volumes.Attached, "")
	f.detach(Clean, "")
	f.examine(`e2fsck -fn "$0"`)
	f.wantNothingLeft()
}

// Monitoring agents mount the host's root. Only a container that uses a workload's volume may keep it here.
func TestIdleCopyDoesNotHoldATenantsVolume(t *testing.T) {
	f := newFixture(t)
	r, host := Request{Dir: f.dir, Tenant: "node:a"}, f.root+"/host"
	f.attach(r)
	for _, use := range []string{`mount --mkdir --bind "$0" "$1"`, `mount --rbind / "$1"; exec 3>"$1$0/log"`} {
		_, end := f.container(use, f.dir, host)
		f.wantError(f.tryDetach(), errs.Busy, "still in use")
		end()
	}
	f.write("not synced")
	_, end := f.container(`mount --rbind / "$1"; test -e "$1$0/file"`, f.dir, host)
	f.detach(Clean, "")
	end()
	f.attach(r)
	f.wantFile("not synced")
}

func TestBusyVolumeIsFlushedBeforeItIsCutOff(t *testing.T) {
	f := newFixture(t)
	f.mount()
	f.write("open")
	open := f.open(f.dir + "/file")
	f.detach(EvenIfBusy, "is in use")
	f.awaitEIO(open)
	open.Close()

	f.mount()
	f.wantFile("open")
	bound := *f
	bound.dir += "-bound"
	f.sh(`mount --mkdir --bind "$0" "$1"; umount "$0"`, f.dir, bound.dir)
	bound.write("mounted elsewhere")
	f.detach(Force, "still in use")
	f.sh(`umount "$0"`, bound.dir)
	f.wantNothingLeft()
	f.mount()
	f.wantFile("mounted elsewhere")
}

func TestOpenDeviceIsNotDetached(t *testing.T) {
	f := newFixture(t)
	device, err := os.OpenFile(f.attach(Request{}).Device, os.O_RDWR, 0)
	f.check(err)
	defer device.Close()
	f.wantError(f.tryDetach(), errs.Busy, "is in use")
	_, err = device.WriteString("late")
	f.check(err)
	f.check(device.Close())
	f.detach(Clean, "")
	f.wantNothingLeft()
	if got := f.examine(`head -c 4 "$0"`); got != "late" {
		t.Errorf("the volume begins with %q", got)
	}
}
