//go:build linux

package backupcmd

import (
	"context"
	"errors"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/replica"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// releaseOriginal frees what the original's hosts still hold in a restored cluster: the volumes, and the control plane's leadership.
func releaseOriginal(ctx context.Context, a *cli.App, in *cli.Input, cfg backup.Cluster) error {
	held := catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error { return c.ReleaseAll(ctx) })
	if held != nil {
		held = errs.E("", errs.Other, "the data is restored, but some volumes still name their old holders", held).WithHint("attach them with --steal")
	}
	led := vacateLeadership(ctx, cfg)
	if led != nil {
		led = errs.E("", errs.Other, "the data is restored, but the original's control plane is still the leader", led).WithHint("start the new control plane with --take-over")
	}
	return errors.Join(held, led)
}

func vacateLeadership(ctx context.Context, cfg backup.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	mc, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	if err != nil {
		return err
	}
	return errors.Join(replica.Vacate(ctx, kernel.NewCluster(mc)), mc.Close())
}
