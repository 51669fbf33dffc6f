//go:build linux

package clustercmd

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/planeflags"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/doctor"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/errs"
)

type doctorOptions struct{ kernel string }

func doctorCommand(in *cli.Input) *cli.Command {
	o := new(doctorOptions)
	return &cli.Command{
		Name: "doctor", Run: o.runDoctor, NewData: true, Summary: "check that this host meets the requirements",
		Help: `Tries a mount and, as root, a sandbox and its network. Also checks the kernel, disk space and the data directory,
and suggests a fix for each problem. Exits with 0 unless a requirement of drives is not met.`,
		Flags: []cli.Flag{in.DataFlag(), planeflags.KernelFlag(&o.kernel)},
	}
}

func (o *doctorOptions) runDoctor(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	report := doctor.Examine(doctor.ThisHost(string(d)))
	report.Findings = append(report.Findings, o.examineVM(ctx, d), examineData(ctx, d, in.Servers))
	if a.JSON {
		err = a.Result(report, "")
	} else {
		err = a.Print(reportText(report))
	}
	if err == nil && report.Missing() > 0 {
		err = errs.E("doctor", errs.Other, "this host misses "+display.Plural(uint64(report.Missing()), "requirement"), nil).
			WithHint("see the report for fixes")
	}
	return err
}

// examineData looks at the data directory.
func examineData(ctx context.Context, d cluster.Dir, servers []string) doctor.Finding {
	f := doctor.Finding{Name: "data directory", State: doctor.OK}
	c, err := cluster.Load(d)
	switch {
	case errs.Is(err, errs.NotExist) && servers != nil:
		f.Detail = fmt.Sprintf("%s: for the cluster at %s, which was not checked", d, strings.Join(servers, ","))
		f.State, f.Todo = doctor.Note, "`agentdrive status` checks it"
	case errs.Is(err, errs.NotExist):
		f.Detail, f.Todo = fmt.Sprintf("no cluster in %s", d), "create one with `agentdrive up`"
		f.State = doctor.Note
	case err != nil:
		f.State, f.Detail, f.Todo = doctor.Warn, err.Error(), errs.HintOf(err)
	default:
		f.Detail = fmt.Sprintf("%s: cluster of %s", d, display.Plural(uint64(c.Nodes), "node"))
		if st, err := cluster.Ask(ctx, d); err == nil {
			f.Detail += fmt.Sprintf(", running as process %d", st.Pid)
		} else {
			f.Detail += ", not running"
			f.State, f.Todo = doctor.Note, "`agentdrive up` starts it"
		}
	}
	return f
}

func reportText(r doctor.Report) string {
	var b strings.Builder
	for _, f := range r.Findings {
		fmt.Fprintf(&b, "%-8s %s: %s\n", f.State, f.Name, f.Detail)
		if f.Todo != "" {
			fmt.Fprintf(&b, "         -> %s\n", f.Todo)
		}
	}
	fmt.Fprintf(&b, "\nKernel features (this is %s):\n", r.Kernel)
	for _, k := range r.Features {
		mark := "no "
		if k.Here {
			mark = "yes"
		}
		if !k.Tried {
			k.For += " (not tried: by the kernel's version)"
		}
		fmt.Fprintf(&b, "  %s  %-22s since %-5s %s\n", mark, k.Name, k.Since, k.For)
	}
	return b.String()
}

// examineVM boots a guest if QEMU and a kernel are there.
func (o *doctorOptions) examineVM(ctx context.Context, d cluster.Dir) doctor.Finding {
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
