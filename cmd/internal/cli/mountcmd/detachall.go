//go:build linux

package mountcmd

import (
	"context"
	"errors"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/teardown"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
)

type detachAllOptions struct {
	force bool
}

func detachAllCommand(in *cli.Input) *cli.Command {
	o := new(detachAllOptions)
	return &cli.Command{
		Name: "detach-all", Run: o.runDetachAll, Summary: "flush and detach everything on this host before it shuts down",
		Help: `Stops the sandboxes of a data directory, then flushes and detaches its volumes and mounts, also
those that are in use. One that cannot be flushed does not hold up the others. Servers keep running, and the
control plane starts no sandboxes until it is restarted.

The systemd unit agentdrive-detach@.service runs it at shutdown.`,
		Flags: []cli.Flag{in.DataFlag(), in.TimeoutFlag("each of the four steps"),
			{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "after the timeout, discard the writes that could not be flushed"}},
	}
}

func (o *detachAllOptions) runDetachAll(ctx context.Context, a *cli.App, in *cli.Input) error {
	d, err := cli.DataDir(in)
	if err != nil {
		return err
	}
	err = detachAll(ctx, a, d, in.Timeout, false)
	if err != nil && o.force {
		a.Note("%v", err)
		err = detachAll(ctx, a, d, in.Timeout, true)
	}
	if err != nil {
		return errs.E("detach-all", errs.Other, "not everything was detached", err).
			WithHint("check the servers with `agentdrive status`, or discard unflushed writes with --force")
	}
	return a.Result(map[string]cluster.Dir{"detached": d}, "all volumes and mounts are detached")
}

// detachAll takes every step, also after one has failed. With force the sandboxes
// come last, when nothing can keep their processes from ending.
func detachAll(ctx context.Context, a *cli.App, d cluster.Dir, timeout time.Duration, force bool) (err error) {
	step := func(run func(context.Context) error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err = errors.Join(err, run(ctx))
	}
	sandboxes := func(ctx context.Context) error { return teardown.EndSandboxes(ctx, a, d, true) } // the host is going down anyway
	mode := mountd.Force
	if !force {
		mode = mountd.Stop
		step(sandboxes)
	}
	step(func(ctx context.Context) error { return teardown.DetachVolumes(ctx, a, d, force) })
	step(func(ctx context.Context) error {
		mounts, err := mountd.Registry(d.Mounts()).StopAll(ctx, mode)
		for dir, out := range mounts {
			teardown.TellOutcome(a, dir, out)
		}
		return err
	})
	step(func(ctx context.Context) error { return teardown.StopMounter(ctx, d, force) })
	if force {
		step(sandboxes)
	}
	return err
}
