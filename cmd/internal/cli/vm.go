//go:build linux

package cli

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/doctor"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
)

// vmOptions apply to --sandbox-runtime vm.
type vmOptions struct{ kernel, accelerator, hibernateAfter, cpu string }

func (o *vmOptions) kernelFlag() Flag {
	return Flag{
		Name: "vm-kernel", To: stringVar(&o.kernel), Value: "FILE",
		Help: "absolute path of boot/vmlinuz-VERSION in an installed or unpacked kernel package, for virtual machines (default: the newest in /boot)",
	}
}

func (o *vmOptions) read() (c *plane.VM, err error) {
	c = &plane.VM{Kernel: o.kernel, CPU: o.cpu, Emulated: strings.EqualFold(o.accelerator, "software")}
	if !c.Emulated && !strings.EqualFold(o.accelerator, "kvm") {
		return nil, usage(`--vm-accelerator: %.40q is unknown; use "kvm" or "software"`, o.accelerator)
	}
	if c.Emulated && o.cpu != "" {
		return nil, usage("--vm-cpu needs --vm-accelerator kvm; emulation has one processor model")
	}
	if o.kernel != "" && !filepath.IsAbs(o.kernel) {
		return nil, usage("--vm-kernel %s: use an absolute path", o.kernel)
	}
	if !strings.EqualFold(o.hibernateAfter, "off") {
		if c.HibernateAfter, err = units.ParseDuration(o.hibernateAfter); err != nil || c.HibernateAfter <= 0 {
			return nil, usage(`--hibernate-after %.40s: use a time such as 10m, or "off"`, o.hibernateAfter)
		}
	}
	return c, nil
}

// warnAboutRuntime points out flags without effect, and a change of runtime that cannot be undone.
func (a *App) warnAboutRuntime(in *Input, d cluster.Dir, c plane.Config) {
	for _, f := range in.flags {
		if c.VM == nil && len(f.given) > 0 && f.String() != f.Default && slices.Contains([]string{"vm-kernel", "vm-accelerator", "vm-cpu", "hibernate-after"}, f.Name) {
			a.note("warning: --%s has no effect without --sandbox-runtime vm; sandboxes run in containers", f.Name)
		}
	}
	if before, err := plane.In(d).Load(); err == nil && before.VM == nil && c.VM != nil {
		a.note("warning: existing sandboxes also restart as virtual machines, and containers can then no longer attach their volumes")
	}
}

var errCannotHibernate = errors.New("the control plane is not running to hibernate them")

func checkNoUnsavedMachines(d cluster.Dir) error {
	names := oci.UnsavedMachines(d.Sandboxes())
	if len(names) == 0 {
		return nil
	}
	return errs.E("down", errs.Refused, "sandboxes would lose their memory and files ("+strings.Join(names, ", ")+")", errCannotHibernate).
		WithHint("run `agentdrive up --detach` and try again, or discard those with `agentdrive down --force`")
}

// examine boots a guest if QEMU and a kernel are there.
func (o *vmOptions) examine(ctx context.Context, d cluster.Dir) doctor.Finding {
	f, vm := doctor.Finding{Name: "virtual machines", State: doctor.Note}, oci.VMConfig{Kernel: o.kernel}
	if c, err := plane.In(d).Load(); err == nil && c.VM != nil {
		vm.CPU, vm.Emulated = c.VM.CPU, c.VM.Emulated
		if o.kernel == "" {
			f.State, vm.Kernel = doctor.Warn, c.VM.Kernel
		}
	}
	if kernel, err := vm.Probe(ctx); err != nil {
		f.Detail, f.Todo = "for --sandbox-runtime vm: "+err.Error(), errs.HintOf(err)
	} else if vm.Emulated {
		f.State, f.Detail = doctor.Note, kernel+" boots under emulation, which is only for tests"
	} else {
		f.State, f.Detail = doctor.OK, kernel+" boots under KVM"
	}
	return f
}
