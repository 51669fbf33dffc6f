//go:build linux

package planeflags

import (
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/units"
)

// vmOptions apply to --sandbox-runtime vm.
type vmOptions struct{ kernel, accelerator, hibernateAfter, cpu string }

// KernelFlag is --vm-kernel.
func KernelFlag(p *string) cli.Flag {
	return cli.Flag{
		Name: "vm-kernel", To: cli.StringVar(p), Value: "FILE",
		Help: "absolute path of boot/vmlinuz-VERSION in an installed or unpacked kernel package, for virtual machines (default: the newest in /boot)",
	}
}

func (o *vmOptions) read() (c *plane.VM, err error) {
	c = &plane.VM{Kernel: o.kernel, CPU: o.cpu, Emulated: strings.EqualFold(o.accelerator, "software")}
	if !c.Emulated && !strings.EqualFold(o.accelerator, "kvm") {
		return nil, cli.Usage(`--vm-accelerator: %.40q is unknown; use "kvm" or "software"`, o.accelerator)
	}
	if c.Emulated && o.cpu != "" {
		return nil, cli.Usage("--vm-cpu needs --vm-accelerator kvm; emulation has one processor model")
	}
	if o.kernel != "" && !filepath.IsAbs(o.kernel) {
		return nil, cli.Usage("--vm-kernel %s: use an absolute path", o.kernel)
	}
	if !strings.EqualFold(o.hibernateAfter, "off") {
		if c.HibernateAfter, err = units.ParseDuration(o.hibernateAfter); err != nil || c.HibernateAfter <= 0 {
			return nil, cli.Usage(`--hibernate-after %.40s: use a time such as 10m, or "off"`, o.hibernateAfter)
		}
	}
	return c, nil
}
