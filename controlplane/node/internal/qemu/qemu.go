// Package qemu has what is specific to QEMU and the guest kernel: the command line,
// the monitor protocol and the initramfs.
package qemu

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"

	"agentdrive/internal/errs"
)

const (
	program = "qemu-system-x86_64"
	// A versioned machine type lets later versions of QEMU load its saved state.
	board        = "pc-q35-7.2,sata=off,smbus=off,usb=off,vmport=off,i8042=off,smm=off,mem-merge=off,dump-guest-core=off"
	seccomp      = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
	kernelArgs   = "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests"
	probeTimeout = 10 * time.Second
)

// Descriptors that QEMU inherits.
const (
	MonitorFD   = 3 // a listening socket
	TapFD       = 4
	FirstDiskFD = 5
)

// Hardware must be the same when a guest's saved state is loaded.
type Hardware struct {
	Emulated  bool
	CPUs      int
	MemoryMiB int
	ReadOnly  []bool // for each disk; the first is the image file, the others are devices
}

// Find returns the path of QEMU.
func Find() (string, error) {
	if runtime.GOARCH != "amd64" {
		return "", errs.E("", errs.Unsupported, "virtual machines need an amd64 host", nil).WithHint("use --sandbox-runtime runc")
	}
	path, err := exec.LookPath(program)
	if err != nil {
		return "", errs.E("", errs.Unsupported, program+" is not installed", nil).WithHint("apt-get install qemu-system-x86")
	}
	return path, nil
}

func (h Hardware) baseArgs(kernel, initArgs string) []string {
	accel, cpu, cmdline := "kvm", "host,-vmx,-svm", kernelArgs
	if h.Emulated { // QEMU 7.2 emulates cmpxchg16b wrongly
		accel, cpu, cmdline = "tcg,tb-size=128", "Westmere,-cx16", cmdline+" mitigations=off tsc=reliable"
	}
	return []string{
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-sandbox", seccomp, "-serial", "stdio",
		"-machine", board, "-accel", accel, "-cpu", cpu, "-smp", strconv.Itoa(h.CPUs), "-m", strconv.Itoa(h.MemoryMiB),
		"-kernel", kernel, "-append", cmdline + " " + initArgs,
	}
}

// Args returns the arguments of a QEMU that waits for Monitor.Continue or, if
// incoming, for Monitor.Load.
func (h Hardware) Args(kernel, initramfs, initArgs string, incoming bool) []string {
	args := append(h.baseArgs(kernel, initArgs), "-initrd", initramfs, "-S",
		"-chardev", fmt.Sprintf("socket,id=monitor,fd=%d,server=on,wait=off", MonitorFD), "-mon", "monitor,mode=control",
		"-netdev", fmt.Sprintf("tap,id=net,fd=%d", TapFD), "-device", "virtio-net-pci,netdev=net,romfile=,disable-legacy=on")
	for i, readOnly := range h.ReadOnly {
		driver := "host_device,cache.direct=on,discard=unmap"
		if i == 0 {
			driver = "file"
		}
		if readOnly {
			driver += ",read-only=on"
		}
		args = append(args, "-add-fd", fmt.Sprintf("fd=%d,set=%d", FirstDiskFD+i, i),
			"-blockdev", fmt.Sprintf("%s,node-name=disk%d,filename=/dev/fdset/%[2]d,locking=off", driver, i),
			"-device", fmt.Sprintf("virtio-blk-pci,drive=disk%d,werror=report,disable-legacy=on", i))
	}
	if incoming {
		args = append(args, "-incoming", "defer")
	}
	return args
}

// ProbeKVM boots a kernel until it looks for its root. Some nested hypervisors offer
// a /dev/kvm under which no stock kernel gets that far.
func ProbeKVM(ctx context.Context, qemu string, k Kernel) error {
	const hint = "use a host with hardware virtualization, or pass --vm-accelerator software, which is slow and only for tests"
	device, err := os.OpenFile("/dev/kvm", os.O_RDWR, 0)
	if err != nil {
		return errs.E("", errs.Unsupported, "KVM is unavailable", err).WithHint(hint)
	}
	device.Close()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	out, _ := exec.CommandContext(ctx, qemu, Hardware{CPUs: 1, MemoryMiB: 256}.baseArgs(k.File, "")...).CombinedOutput() // the output decides
	if bytes.Contains(out, []byte("Unable to mount root fs")) {
		return nil
	}
	why := fmt.Sprintf("no guest boots under this host's KVM within %v", probeTimeout)
	if first, _, _ := bytes.Cut(bytes.TrimSpace(out), []byte("\n")); len(first) > 0 {
		why += fmt.Sprintf(": %.200s", first)
	}
	return errs.E("", errs.Unsupported, why, nil).WithHint(hint)
}
