//go:build linux

package cli

import (
	"context"

	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

func (o *volumeOptions) runVolumeSet(ctx context.Context, a *App, in *Input) error {
	call, err := o.tiersCall()
	if err != nil {
		return err
	}
	if call == (meta.TiersCall{}) {
		return usage("`agentdrive volume set` needs --erasure or --tier").WithHint(seeHelp(find("volume set")))
	}
	return a.withCatalog(ctx, in, func(ctx context.Context, c *volumes.Catalog) error {
		v, err := c.Get(ctx, volumeRef(in))
		if err != nil {
			return err
		}
		if err := c.SetTiers(ctx, v, call); err != nil {
			return err
		}
		return a.printVolume(ctx, in, c, v)
	})
}
