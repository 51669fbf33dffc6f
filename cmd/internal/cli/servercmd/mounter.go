//go:build linux

package servercmd

import (
	"context"
	"os"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/mountflags"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/background"
)

type mounterOptions struct {
	cacheSize *uint64
	keepFree  int
	memory    string
}

func mounterCommand(in *cli.Input) *cli.Command {
	o := new(mounterOptions)
	return &cli.Command{
		Name: "mounter", Run: o.runMounter, Daemon: true, NewData: true, Summary: "serve the drives that are mounted in this host's sandboxes",
		Help: `Started automatically when a sandbox mounts a drive, and stopped by "agentdrive down".`,
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), mountflags.CacheSizeFlag(&o.cacheSize), mountflags.MemoryFlag(&o.memory),
			{
				Name: "cache-keep-free", To: cli.PercentVar(&o.keepFree), Value: "PERCENT",
				Help: "delete a cache that has no --cache-size when less than this share of its disk is free (at least: 10% or 10GiB, whichever is less)",
			},
			in.LogLevelFlag(), in.ReadyFlag(),
		},
	}
}

func (o *mounterOptions) runMounter(ctx context.Context, a *cli.App, in *cli.Input) error {
	notify := background.NewNotifier(in.ReadyFD)
	d, err := cli.DataDir(in)
	if err == nil {
		err = d.Make()
	}
	c := roles.MounterConfig{Dir: d.Mounter(), CacheFile: d.BlockCache(), CacheSize: mountflags.CacheBytes(o.cacheSize), KeepFree: o.keepFree, Log: a.Stderr, LogLevel: in.LogLevel}
	if err == nil {
		c.Memory, err = mountflags.ParseMemory(o.memory)
	}
	if err == nil {
		c.Servers, err = cli.Servers(in)
	}
	if err == nil {
		c.Key, err = cli.ClusterKey(in)
	}
	if err == nil && in.ReadyFD != 0 {
		c.Keeper, err = a.AttachKeeper(ctx)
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

func mountHelperCommand() *cli.Command {
	return &cli.Command{
		Name: roles.MountHelper, Hidden: true, Summary: "mount a drive inside another one",
		Run: func(context.Context, *cli.App, *cli.Input) error { return nsmount.Help(os.Stdin, os.Stdout) },
	}
}
