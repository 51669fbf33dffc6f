//go:build linux

package mountcmd

import (
	"context"
	"errors"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
)

var mountPointsArg = []cli.Arg{{Name: "DIR", Optional: true, Many: true, Help: "mount points (default: all on this machine)"}}

type quiesceOptions struct {
	force bool
}

func quiesceCommand(in *cli.Input) *cli.Command {
	o := new(quiesceOptions)
	return &cli.Command{
		Name: "quiesce", Run: o.runQuiesce, Args: mountPointsArg, Summary: "prepare mounts for a pause or snapshot of this machine",
		Help: `Run it inside a virtual machine. It makes all writes durable, ends the mounts' sessions, and
makes further operations wait for "agentdrive resume". The machine can then be paused for any time, or restored
any number of times, without loss and without delaying other mounts. Open files stay open.

File locks and deleted files that are still open cannot outlive a session, so the command fails if there are
any. If it fails for one mount, all keep running.`,
		Flags:    []cli.Flag{{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "give up file locks and deleted open files"}, in.TimeoutFlag("the flush")},
		Examples: []cli.Example{{Line: "agentdrive quiesce", Does: "before the pause"}, {Line: "agentdrive resume", Does: "after it"}},
	}
}

func resumeCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "resume", Run: runResume, Args: mountPointsArg, Summary: "continue mounts after quiesce",
		Help:  "Returns when each mount has a new session. Mounts that are not quiesced are left as they are.",
		Flags: []cli.Flag{in.TimeoutFlag("the servers")},
	}
}

// SystemMounts is where the search for a mount's daemon begins. It is not relative:
// the working directory may be in a quiesced mount.
var SystemMounts = mountd.Registry(cluster.Dir(ClientData).Mounts())

func mountPoints(in *cli.Input) (dirs []string, err error) {
	if len(in.Args) == 0 {
		dirs, err = SystemMounts.MountPoints()
		return append([]string{}, dirs...), err
	}
	for _, arg := range in.Args {
		dir, err := mountd.Canonical(arg)
		if err != nil {
			return nil, err
		}
		dirs = append(dirs, dir)
	}
	return dirs, nil
}

func (o *quiesceOptions) runQuiesce(ctx context.Context, a *cli.App, in *cli.Input) error {
	dirs, err := mountPoints(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	for i, dir := range dirs {
		if err := SystemMounts.Locate(dir).Quiesce(ctx, dir, o.force); err != nil {
			undo, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
			defer cancel()
			_ = resumeAll(undo, dirs[:i+1]) // they reconnect by themselves
			return errs.E("", errs.Other, "cannot quiesce "+dir, err)
		}
	}
	return a.Result(map[string][]string{"quiesced": dirs}, "mounts quiesced: %d", len(dirs))
}

func runResume(ctx context.Context, a *cli.App, in *cli.Input) error {
	dirs, err := mountPoints(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	if err := resumeAll(ctx, dirs); err != nil {
		return err
	}
	return a.Result(map[string][]string{"resumed": dirs}, "mounts resumed: %d", len(dirs))
}

// resumeAll works in parallel, so that a mount without servers holds up no other.
func resumeAll(ctx context.Context, dirs []string) (err error) {
	results := make(chan error)
	for _, dir := range dirs {
		go func() {
			err := SystemMounts.Locate(dir).Resume(ctx, dir)
			if err != nil {
				err = errs.E("", errs.Other, "cannot resume "+dir, err)
			}
			results <- err
		}()
	}
	for range dirs {
		err = errors.Join(err, <-results)
	}
	return err
}

// Default data directories of mount(8): for a remote cluster, and that of agentdrive.service.
const (
	ClientData = "/var/lib/agentdrive/client"
	LocalData  = "/var/lib/agentdrive/local"
)
