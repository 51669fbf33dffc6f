//go:build linux

package mountcmd

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

func reloadCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "reload", Run: runReload, Summary: "restart the daemons of mounts and volumes with this binary",
		Help: `Use it after an upgrade. It covers the mounts, the drives in sandboxes and the attached volumes
of one data directory, or without --data of those that setup has made. Applications pause for a moment,
and keep their open files, locks and working directories.

It needs Linux 6.9. A daemon is left running, and reported, if its users would be disconnected.`,
		Flags: []cli.Flag{in.DataFlag(), in.TimeoutFlag("each daemon")},
	}
}

func runReload(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.MountsDir(in)
	if err != nil {
		return err
	}
	r := reloader{timeout: in.Timeout, reloaded: []string{}}
	if r.program, err = os.Executable(); err != nil {
		return err
	}
	err = r.reloadAll(ctx, d)
	if client := a.ClientDir(in); client != "" && err == nil {
		err = r.reloadAll(ctx, client)
	}
	if err != nil {
		return errors.Join(r.failed, err)
	}
	table, err := procfs.Mounts()
	others := otherMounts(table, string(d), r.mounts)
	for _, dir := range others {
		a.Note("agentdrive: warning: %s was not reloaded, because it is not a mount of %s; pass the --data it was mounted with", display.QuotePath(dir), d)
	}
	result := map[string][]string{"reloaded": r.reloaded, "other_mounts": others}
	return errors.Join(a.Result(result, "daemons reloaded: %d", len(r.reloaded)), r.failed, err)
}

// reloader restarts daemons with a program, and goes on after a failure.
type reloader struct {
	program string
	timeout time.Duration // for each daemon

	mounts   []mountd.Status // all that it has found
	reloaded []string
	failed   error
}

// reloadAll restarts the daemons of a data directory. It fails only if it cannot list them.
func (r *reloader) reloadAll(ctx context.Context, d cluster.Dir) error {
	registry := mountd.Registry(d.Mounts())
	mounts, err := registry.List(ctx)
	if err != nil {
		return err
	}
	host, err := roles.VolumeHost(d, nil, nil, d.KeyFile())
	if err != nil {
		return err
	}
	attached, err := host.List()
	if err != nil {
		return err
	}
	r.mounts = append(r.mounts, mounts...)
	for _, m := range mounts {
		if m.State != mountd.StateDead && !m.Detached {
			r.reload(ctx, m.Dir, func(ctx context.Context) (bool, error) { return true, registry.Restart(ctx, m.Dir, r.program) })
		}
	}
	for _, v := range attached {
		if v.Pid != 0 {
			r.reload(ctx, "volume "+v.Name, func(ctx context.Context) (bool, error) { return true, host.Restart(ctx, v.Ref, r.program) })
		}
	}
	r.reload(ctx, "the drives in sandboxes", func(ctx context.Context) (bool, error) { return roles.Mounter(d, nil).Restart(ctx, r.program) })
	return nil
}

// reload calls restart, which reports whether the daemon runs.
func (r *reloader) reload(ctx context.Context, name string, restart func(context.Context) (bool, error)) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	runs, err := restart(ctx)
	if errs.Is(err, errs.Unsupported) && errs.HintOf(err) == "" {
		err = errs.E("", errs.Unsupported, "its daemon is too old to be reloaded", nil).WithHint("unmount it and mount it again")
	}
	if err != nil {
		r.failed = errors.Join(r.failed, errs.E("", errs.Other, "cannot reload "+name, err))
	} else if runs {
		r.reloaded = append(r.reloaded, name)
	}
}

// otherMounts returns the mount points of the drives in the table that do not belong to a data directory.
// own has the directory's mounts. Their bind mounts belong to it too, and so do the drives of its sandboxes.
func otherMounts(table []procfs.Mount, data string, own []mountd.Status) []string {
	ownDevices := map[string]bool{}
	for _, m := range table {
		if strings.HasPrefix(m.Dir, data+"/") || slices.ContainsFunc(own, func(s mountd.Status) bool { return s.Dir == m.Dir }) {
			ownDevices[m.Device] = true
		}
	}
	others := []string{}
	for _, m := range table {
		if m.Type == mountd.FSType && !ownDevices[m.Device] {
			others = append(others, m.Dir)
		}
	}
	return others
}
