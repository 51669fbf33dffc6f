package drivecmd

import (
	"context"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
)

type limitOptions struct{ maxOps, maxBandwidth *uint64 }

func (o *limitOptions) limitFlags() []cli.Flag {
	return []cli.Flag{
		{Name: "max-ops", To: cli.CountVar(&o.maxOps), Value: "N", NoEnv: true, Help: "metadata operations per second, over all mounts; 0 or none for no limit"},
		{
			Name: "max-bandwidth", To: cli.SizeVar(&o.maxBandwidth), Value: "SIZE", NoEnv: true,
			Help: "bytes read and written per second, over all mounts; 0 or none for no limit",
		},
	}
}

func (o *limitOptions) setsLimits() bool { return *o != limitOptions{} }

func (o *limitOptions) setLimits(ctx context.Context, c cli.Cluster, name string) (admin.Drive, error) {
	if err := c.Metadata().SetLimits(ctx, name, o.maxOps, o.maxBandwidth); err != nil {
		return admin.Drive{}, err
	}
	return c.Drive(ctx, name)
}
