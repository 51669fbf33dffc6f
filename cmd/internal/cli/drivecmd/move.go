package drivecmd

import (
	"context"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type driveMoveOptions struct{ group int }

func driveMoveCommand(in *cli.Input) *cli.Command {
	o := new(driveMoveOptions)
	return &cli.Command{
		Name: "drive move", Run: withMetadata(o.runMove), Summary: "move a drive to another Raft group",
		Help: `Its snapshots, its forks and the drives that it was forked from move with it. Only metadata is copied.
Mounts keep working, and pause briefly at the end. If the command is interrupted, the servers undo or
finish the move.`,
		Args:     []cli.Arg{{Name: "DRIVE", Help: "name of the drive"}},
		Flags:    in.AdminFlags(cli.Flag{Name: "group", To: cli.IntVar(&o.group), Value: "N", NoEnv: true, Help: "the group to move it to"}, longTimeoutFlag(in)),
		Examples: []cli.Example{{Line: "agentdrive drive move work --group 2"}},
	}
}

func (o *driveMoveOptions) runMove(ctx context.Context, a *cli.App, mc *metaclient.Client, args []string) error {
	if o.group < 1 || o.group > meta.MaxGroups {
		return cli.Usage("`agentdrive drive move` needs --group, from 1 to %d", meta.MaxGroups).WithHint("`agentdrive drive list` shows the group of each drive")
	}
	if drive, _, isSnapshot := meta.SplitSnapshot(args[0]); isSnapshot {
		return cli.Usage("a snapshot moves with its drive").WithHint("name the drive " + drive)
	}
	var d meta.DriveInfo
	if err := mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: args[0]}, &d); err != nil {
		return err
	}
	var reply meta.MoveDriveReply
	err := mc.Leader(ctx, d.Group, meta.CallMoveDrive, &meta.MoveDriveCall{Group: d.Group, To: uint32(o.group), Drive: d.ID}, &reply)
	if err != nil && ctx.Err() != nil {
		return errs.E("", errs.KindOf(err), "the move was interrupted; the servers undo or finish it", err).
			WithHint("check `agentdrive status`, and run the command again, with a longer --timeout for a large drive")
	} else if err != nil {
		return err
	}
	result := struct {
		Name          string  `json:"name"`
		Group         int     `json:"group"`
		Records       uint64  `json:"records"`
		ClosedSeconds float64 `json:"closed_seconds"`
	}{d.Name, o.group, reply.Records, reply.Closed.Seconds()}
	if reply.Records == 0 {
		return a.Result(result, "drive %s is in group %d", d.Name, o.group)
	}
	return a.Result(result, "drive %s moved to group %d: %s records copied, closed for %v", d.Name, o.group, display.Count(reply.Records), reply.Closed.Round(time.Millisecond))
}
