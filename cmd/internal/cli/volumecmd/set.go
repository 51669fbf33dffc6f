//go:build linux

package volumecmd

import (
	"context"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

func (o *volumeOptions) runVolumeSet(ctx context.Context, a *cli.App, in *cli.Input) error {
	call, err := o.Call()
	if err != nil {
		return err
	}
	if call == (meta.TiersCall{}) {
		return cli.Usage("`agentdrive volume set` needs --erasure or --tier").WithHint(cli.SeeHelp("volume set"))
	}
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, volumeRef(in))
		if err != nil {
			return err
		}
		if err := c.SetTiers(ctx, v, call); err != nil {
			return err
		}
		return printVolume(ctx, a, in, c, v)
	})
}
