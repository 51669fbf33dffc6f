//go:build linux

package mountcmd

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

func reloadCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "reload", Run: runReload, Summary: "restart the daemons of mounts and volumes with this binary",
		Help: `Use it after an upgrade. It covers the mounts, the drives in sandboxes and the attached volumes
of one data directory. Applications pause for a moment, and keep their open files, locks and working
directories.

It needs Linux 6.9. A daemon is left running, and reported, if its users would be disconnected.`,
		Flags: []cli.Flag{in.DataFlag(), in.TimeoutFlag("each daemon")},
	}
}

func runReload(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.MountsDir(in)
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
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
	reloaded := []string{}
	var failed error
	reload := func(name string, restart func(context.Context) (bool, error)) {
		ctx, cancel := context.WithTimeout(ctx, in.Timeout)
		defer cancel()
		runs, err := restart(ctx)
		if errs.Is(err, errs.Unsupported) && errs.HintOf(err) == "" {
			err = errs.E("", errs.Unsupported, "its daemon is too old to be reloaded", nil).WithHint("unmount it and mount it again")
		}
		if err != nil {
			failed = errors.Join(failed, errs.E("", errs.Other, "cannot reload "+name, err))
		} else if runs {
			reloaded = append(reloaded, name)
		}
	}
	for _, m := range mounts {
		if m.State != mountd.StateDead && !m.Detached {
			reload(m.Dir, func(ctx context.Context) (bool, error) { return true, registry.Restart(ctx, m.Dir, program) })
		}
	}
	for _, v := range attached {
		if v.Pid != 0 {
			reload("volume "+v.Name, func(ctx context.Context) (bool, error) { return true, host.Restart(ctx, v.Ref, program) })
		}
	}
	reload("the drives in sandboxes", func(ctx context.Context) (bool, error) { return roles.Mounter(d, nil).Restart(ctx, program) })
	table, err := procfs.Mounts()
	others := otherMounts(table, string(d), mounts)
	for _, dir := range others {
		a.Note("agentdrive: warning: %s was not reloaded, because it is not a mount of %s; pass the --data it was mounted with", display.QuotePath(dir), d)
	}
	result := map[string][]string{"reloaded": reloaded, "other_mounts": others}
	return errors.Join(a.Result(result, "daemons reloaded: %d", len(reloaded)), failed, err)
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
