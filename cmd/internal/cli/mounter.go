//go:build linux

package cli

import (
	"cmp"
	"context"
	"math"
	"os"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

type mounterOptions struct {
	cacheSize *uint64
	keepFree  int
	memory    string
}

func mounterCommand(in *Input) *Command {
	o := new(mounterOptions)
	return &Command{
		Name: "mounter", Run: o.runMounter, Daemon: true, Summary: "serve the drives that are mounted in this host's sandboxes",
		Help: `Started automatically when a sandbox mounts a drive, and stopped by "agentdrive down".`,
		Flags: []Flag{
			in.dataFlag(), in.serversFlag(), in.keyFlag(), cacheSizeFlag(&o.cacheSize), mountMemoryFlag(&o.memory),
			{
				Name: "cache-keep-free", To: percentVar(&o.keepFree), Value: "PERCENT",
				Help: "delete a cache that has no --cache-size when less than this share of its disk is free (at least: 10% or 10GiB, whichever is less)",
			},
			in.logLevelFlag(), in.readyFlag(),
		},
	}
}

func mountMemoryFlag(p *string) Flag {
	return Flag{
		Name: "mount-memory", To: stringVar(p), Value: "SIZE",
		Help: "memory for the caches and buffered writes of all drives in this host's sandboxes (default: an eighth of the host's, at least 1GiB)",
	}
}

// parseMountMemory returns 0 for the default.
func parseMountMemory(text string) (int, error) {
	bytes, err := units.ParseSize(cmp.Or(text, "0"))
	if err != nil || bytes != 0 && bytes < mounter.MinMemory || bytes > math.MaxInt {
		return 0, usage("--mount-memory is %.40q, but must be a size of at least %dMiB, such as 2GiB", text, mounter.MinMemory>>20)
	}
	return int(bytes), nil
}

func (o *mounterOptions) runMounter(ctx context.Context, a *App, in *Input) error {
	notify := background.NewNotifier(in.readyFD)
	d, err := dataDir(in)
	if err == nil {
		err = d.Make()
	}
	c := roles.MounterConfig{Dir: d.Mounter(), CacheFile: d.BlockCache(), CacheSize: cacheBytes(o.cacheSize), KeepFree: o.keepFree, Log: a.Stderr, LogLevel: in.logLevel}
	if err == nil {
		c.Memory, err = parseMountMemory(o.memory)
	}
	if err == nil {
		c.Servers, err = servers(in)
	}
	if err == nil {
		c.Key, err = clusterKey(in)
	}
	if err == nil && in.readyFD != 0 {
		c.Keeper, err = a.attachKeeper(ctx)
	}
	if err == nil {
		defer c.Keeper.Close()
		err = a.ServeMounter(ctx, c, notify.Ready)
	}
	if err != nil {
		notify.Fail(err)
	}
	return err
}

func mountHelperCommand() *Command {
	return &Command{
		Name: roles.MountHelper, Hidden: true, Summary: "mount a drive inside another one",
		Run: func(context.Context, *App, *Input) error { return nsmount.Help(os.Stdin, os.Stdout) },
	}
}

// stopMounter flushes and ends the drives in sandboxes.
func stopMounter(ctx context.Context, d cluster.Dir, discard bool) error {
	err := roles.Mounter(d, nil).Stop(ctx, discard)
	if errs.Is(err, errs.Timeout) {
		return errs.E("down", errs.Timeout, "a drive in a sandbox cannot flush its buffered writes; the servers were not stopped", err).
			WithHint("start the servers again with `agentdrive up`, or discard those writes with `agentdrive down --force`")
	}
	return err
}

// sandboxMounts are the drives in this host's sandboxes.
func sandboxMounts(ctx context.Context, d cluster.Dir) ([]admin.Mount, error) {
	all, err := roles.Mounter(d, nil).List(ctx)
	if errs.Is(err, errs.Timeout) {
		return nil, nil // it is busy; the servers know its sessions
	}
	var out []admin.Mount
	for _, m := range all {
		if m.ReadOnly {
			m.Mode = meta.ReadOnly
		}
		out = append(out, admin.Mount{
			Drive: m.Drive, Path: m.Path, Dir: m.Sandbox + ":" + m.At, Pid: m.Daemon, Session: m.Session,
			Mode: m.Mode.String(), State: m.State, Why: m.Why,
		})
	}
	return out, err
}
