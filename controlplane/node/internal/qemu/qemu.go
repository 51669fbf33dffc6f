// Package qemu has what is specific to QEMU and the guest kernel: the command line,
// the monitor protocol and the initramfs.
package qemu

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
)

const (
	program = "qemu-system-x86_64"
	// firstMachine is also that of saved state that names none.
	firstMachine = "pc-q35-7.2"
	board        = "sata=off,smbus=off,usb=off,vmport=off,i8042=off,smm=off,mem-merge=off,dump-guest-core=off"
	seccomp      = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
	netDevice    = "virtio-net-pci,netdev=net,romfile=,disable-legacy=on"
	diskDevice   = "virtio-blk-pci,drive=disk%d,werror=report,disable-legacy=on"
	kernelArgs   = "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests"
)

// Descriptors that QEMU inherits.
const (
	MonitorFD   = 3 // a listening socket
	TapFD       = 4
	FirstDiskFD = 5
)

// Hardware must be the same when a guest's saved state is loaded.
type Hardware struct {
	Machine   string `json:",omitempty"` // a versioned type, so that later versions of QEMU load its state
	CPU       string `json:",omitempty"` // the processor model under KVM; "" is that of the host
	Emulated  bool
	CPUs      int
	MemoryMiB int
	ReadOnly  []bool // for each disk; the first is the image file, the others are devices
	HasBase   bool   `json:",omitempty"` // the last disk is a file too: the base of the image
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

// MachineType returns the Hardware.Machine for new guests: the tested one as long as QEMU has it.
func MachineType(ctx context.Context, qemu string) (string, error) {
	list, err := exec.CommandContext(ctx, qemu, "-machine", "help").Output()
	if err != nil {
		return "", errs.E("", errs.Unsupported, "cannot run "+qemu, err)
	}
	return chooseMachine(string(list))
}

var newestMachine = regexp.MustCompile(`(?m)^q35 .*\(alias of (pc-q35-[^)]+)\)`)

func chooseMachine(list string) (string, error) {
	if strings.Contains(list, "\n"+firstMachine+" ") {
		return firstMachine, nil
	} else if match := newestMachine.FindStringSubmatch(list); match != nil {
		return match[1], nil
	}
	return "", errs.E("", errs.Unsupported, program+" has no machine type q35", nil).WithHint("install QEMU 7.2 or later")
}

func (h Hardware) baseArgs(kernel, initramfs, initArgs string) []string {
	accel, cmdline := "kvm", kernelArgs
	if h.Emulated {
		accel, cmdline = "tcg,tb-size=128", cmdline+" mitigations=off tsc=reliable"
	}
	cpu, without := h.processor()
	for _, feature := range without {
		cpu += ",-" + feature
	}
	return []string{
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-sandbox", seccomp, "-serial", "stdio",
		"-machine", cmp.Or(h.Machine, firstMachine) + "," + board, "-accel", accel, "-cpu", cpu,
		"-smp", strconv.Itoa(h.CPUs), "-m", strconv.Itoa(h.MemoryMiB),
		"-kernel", kernel, "-initrd", initramfs, "-append", cmdline + " " + initArgs,
	}
}

// Args returns the arguments of a QEMU that waits for Monitor.Continue or, if
// incoming, for Monitor.Load.
func (h Hardware) Args(kernel, initramfs, initArgs string, incoming bool) []string {
	args := append(h.baseArgs(kernel, initramfs, initArgs), "-S",
		"-chardev", fmt.Sprintf("socket,id=monitor,fd=%d,server=on,wait=off", MonitorFD), "-mon", "monitor,mode=control",
		"-netdev", fmt.Sprintf("tap,id=net,fd=%d", TapFD), "-device", netDevice)
	for i, readOnly := range h.ReadOnly {
		driver := "host_device,cache.direct=on,discard=unmap"
		if i == 0 || h.HasBase && i == len(h.ReadOnly)-1 {
			driver = "file"
		}
		if readOnly {
			driver += ",read-only=on"
		}
		args = append(args, "-add-fd", fmt.Sprintf("fd=%d,set=%d", FirstDiskFD+i, i),
			"-blockdev", fmt.Sprintf("%s,node-name=disk%d,filename=/dev/fdset/%[2]d,locking=off", driver, i),
			"-device", fmt.Sprintf(diskDevice, i))
	}
	if incoming {
		args = append(args, "-incoming", "defer")
	}
	return args
}

// ProbeArgs is Args for a machine that runs at once, with files as disks and a network that leads nowhere.
func (h Hardware) ProbeArgs(kernel, initramfs, initArgs string, disks []string) []string {
	args := append(h.baseArgs(kernel, initramfs, initArgs), "-netdev", "hubport,id=net,hubid=0", "-device", netDevice)
	for i, file := range disks {
		args = append(args, "-blockdev", fmt.Sprintf("file,node-name=disk%d,filename=%s", i, strings.ReplaceAll(file, ",", ",,")),
			"-device", fmt.Sprintf(diskDevice, i))
	}
	return args
}
