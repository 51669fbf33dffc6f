package admin

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// AddForkStates implements cli.Cluster.
func (c *Client) AddForkStates(ctx context.Context, drives []Drive) error {
	var asked []meta.DriveInfo
	for _, d := range drives {
		if !d.UsageUnknown { // its group would cost another wait
			asked = append(asked, meta.DriveInfo{ID: meta.DriveID(d.ID), Group: d.Group})
		}
	}
	states, err := c.mc.ForkStates(ctx, asked)
	for i, d := range drives {
		drives[i].ForkState = states[meta.DriveID(d.ID)]
	}
	if c.isRelayed && errs.Is(err, errs.Refused) { // by a control plane before release 0.7
		return nil
	}
	return err
}
