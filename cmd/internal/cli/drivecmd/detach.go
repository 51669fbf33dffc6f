//go:build linux

package drivecmd

import (
	"context"
	"fmt"
	"math"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/mirror"
)

func driveDetachCommand(in *cli.Input) *cli.Command {
	timeout := progressTimeoutFlag(in)
	timeout.Help = "how long to wait for the copy without progress"
	var cancel bool
	run := func(ctx context.Context, a *cli.App, in *cli.Input) error { return runDriveDetach(ctx, a, in, cancel) }
	return &cli.Command{
		Name: "drive detach", Run: run, Summary: "copy an imported drive's data into the cluster, and stop using its bucket",
		Help: `Copies the data of the imported drive, of its snapshots and of all its forks, which stay in use meanwhile.
The imported drive becomes an ordinary drive, and neither "drive refresh" nor "drive push" works any more.
The command first checks that the data fits, and does not change the bucket. If you interrupt it, the servers
go on copying: repeat it to finish, or add --cancel.`,
		Args:     []cli.Arg{{Name: "DRIVE", Help: "name of the imported drive, or of a fork if that drive was deleted"}},
		Flags:    in.AdminFlags(cli.Flag{Name: "cancel", To: cli.BoolVar(&cancel), NoEnv: true, Help: "stop an unfinished detach, and keep using the bucket"}, timeout),
		Examples: []cli.Example{{Line: "agentdrive drive detach data"}},
	}
}

func runDriveDetach(ctx context.Context, a *cli.App, in *cli.Input, cancel bool) error {
	drive := in.Args[0]
	if err := cli.RefuseHidden(drive); err != nil {
		return err
	}
	limit := newIdleLimit(ctx, in.Timeout)
	defer limit.stop()
	return a.WithCluster(in, func(c cli.Cluster) error {
		if err := checkDetachable(limit, c.Metadata(), drive); err != nil {
			return err
		}
		if cancel {
			return cancelDetach(limit, a, c.Metadata(), drive)
		}
		// No refresh could continue, and the staged files would be checked and copied for nothing.
		if err := mirror.AbandonRefresh(limit, c.Metadata(), drive); err != nil {
			return err
		}
		err := startCopy(limit, c.Metadata(), drive)
		for shown := time.Now(); errs.Is(err, errs.Again); err = startCopy(limit, c.Metadata(), drive) { // each call checks more objects
			limit.extend()
			if time.Since(shown) >= 5*time.Second {
				shown = time.Now()
				a.Note("checking that the bucket still has all objects")
			}
		}
		if err != nil {
			return err
		}
		location, err := awaitDetached(limit, c.Metadata(), drive, meter.Bytes(a, "still to copy:"))
		if err == nil {
			err = c.Metadata().Detach(limit, drive)
		}
		if err != nil {
			return err
		}
		return a.Result(map[string]string{"drive": drive, "location": location}, "drive %s and its relatives no longer read from %s", drive, display.QuotePath(location))
	})
}

// startCopy starts a copy that can be canceled. An older cluster can only detach at once, and a detached drive is already being copied.
func startCopy(ctx context.Context, c *metaclient.Client, drive string) error {
	r, err := c.Source(ctx, drive, false)
	if err != nil || r.Source != nil && r.Source.Detached {
		return err
	}
	if err = c.SetCopying(ctx, drive, true); errs.Is(err, errs.Version) {
		return c.Detach(ctx, drive)
	}
	return err
}

func cancelDetach(ctx context.Context, a *cli.App, c *metaclient.Client, drive string) error {
	r, err := c.Source(ctx, drive, false)
	if err != nil {
		return err
	} else if r.Source == nil || !r.Source.Copying {
		return errs.E("", errs.Invalid, fmt.Sprintf("drive %q has no detach that can be canceled", drive), nil).WithHint("`agentdrive drive get " + drive + "` shows its state")
	}
	if err := c.SetCopying(ctx, drive, false); err != nil {
		return err
	}
	return a.Result(map[string]string{"drive": drive, "location": r.Source.Location},
		"canceled the detach of drive %s; to give up the copies made so far, refresh it and update its forks", drive)
}

// checkDetachable refuses a fork whose mirror exists, because its user may expect that only the fork is detached.
func checkDetachable(ctx context.Context, c *metaclient.Client, drive string) error {
	r, err := c.Source(ctx, drive, false)
	if err != nil || r.Source == nil || r.Source.Detached || r.Source.Role != meta.SourceFork {
		return err
	}
	family, err := c.History(ctx, drive, false)
	for _, ancestor := range family.Ancestors {
		if ancestor.ID == r.Source.Mirror && !ancestor.Deleted {
			return errs.E("", errs.Invalid, fmt.Sprintf("drive %q is a fork, and shares its data with the imported drive %q", drive, ancestor.Drive), nil).
				WithHint("`agentdrive drive detach " + ancestor.Drive + "` detaches that drive and all its forks")
		}
	}
	return err
}

// awaitDetached waits until no data of a drive's family is left only in its bucket, and returns the bucket's location.
func awaitDetached(limit *idleLimit, c *metaclient.Client, drive string, progress func(left uint64)) (string, error) {
	left, blocked := uint64(math.MaxUint64), ""
	for {
		start := time.Now()
		r, err := c.Source(limit, drive, true)
		if err == nil && r.Source == nil {
			return "", errs.E("", errs.NotExist, fmt.Sprintf("drive %q was replaced meanwhile", drive), nil)
		} else if err == nil && !r.Source.Copying && !r.Source.Detached {
			return "", errs.E("", errs.Other, "another command has canceled the detach", nil)
		} else if err == nil && r.Bytes == 0 {
			return r.Source.Location, nil
		} else if err == nil {
			if r.Bytes < left {
				limit.extend()
			}
			left, blocked = r.Bytes, r.Blocked
			progress(left)
			// The count reads the group's block table, so it gets a tenth of the leader's time at most.
			err = retry.Sleep(limit, max(time.Second/4, 10*time.Since(start)))
		}
		switch {
		case err == nil:
		case limit.Err() == nil || left == math.MaxUint64:
			return "", err
		case limit.Err() == context.Canceled:
			return "", errs.E("", errs.Canceled, "interrupted; the servers go on copying", nil).WithHint("repeat the command to finish the detach, or add --cancel")
		default:
			if blocked != "" {
				blocked = ": " + blocked
			}
			return "", errs.E("", errs.Timeout, fmt.Sprintf("the copy makes no progress, and %s are still only in the bucket%s", display.Size(left), blocked), nil).
				WithHint("the servers keep trying until you add --cancel; if the bucket has lost a version, delete the files, snapshots and forks that `agentdrive fsck` names, and repeat the command")
		}
	}
}
