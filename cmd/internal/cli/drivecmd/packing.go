package drivecmd

import (
	"context"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func (o *driveOptions) packingFlag() cli.Flag {
	return cli.Flag{
		Name: "pack-after", To: intervalVar(&o.packAfter), Value: "TIME", NoEnv: true,
		Help: "move files of up to 4 KiB from the metadata into blocks this long after their last change (initially 1d); none to stop",
	}
}

func setPacking(ctx context.Context, c cli.Cluster, name string, after time.Duration) (admin.Drive, error) {
	d, err := c.Drive(ctx, name)
	if err != nil {
		return d, err
	}
	if after > 0 {
		after = max(after, time.Second)
	}
	d.PackAfterSeconds = new(uint64(after.Seconds()))
	call := &meta.PackingCall{Group: d.Group, Drive: meta.DriveID(d.ID), After: after}
	err = c.Metadata().Leader(ctx, d.Group, meta.CallSetPacking, call, &meta.Empty{})
	if errs.Is(err, errs.Unsupported) {
		err = errs.E("", errs.Version, "the metadata servers are too old to pack files", err).WithHint("upgrade them first")
	}
	return d, err
}

func describePacking(seconds uint64) string {
	if seconds == 0 {
		return "small files: not packed"
	}
	return "small files: packed after " + display.Age(seconds)
}
