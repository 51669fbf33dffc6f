//go:build linux

package volumecmd

import (
	"context"
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/catalog"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// volumeConditions returns the condition of each volume.
func volumeConditions(ctx context.Context, in *cli.Input, reports volumes.Reports, all []*volumes.Volume) ([]volumes.Condition, error) {
	conditions := slices.Repeat([]volumes.Condition{{State: volumes.Detached}}, len(all))
	for i, v := range all {
		if holder := v.Status.Reserved.Holder; holder != "" {
			conditions[i].Why = "reserved for " + holder
		}
		if failure := reports[v.UID].Log.Failure; failure != "" {
			conditions[i] = volumes.Condition{State: volumes.Failed, Why: failure}
		}
	}
	if !slices.ContainsFunc(all, func(v *volumes.Volume) bool { return v.Status.Holder != nil }) {
		return conditions, nil
	}
	d, err := cli.DataDir(in)
	if err != nil {
		return nil, err
	}
	held, err := catalog.Inspect(ctx, d, reports.Holdings(all), nil)
	for i, v := range all {
		holds := func(h volumes.Holding) bool { return v.Status.Holder != nil && h.Holder.Token == v.Status.Holder.Token }
		if j := slices.IndexFunc(held, holds); j >= 0 && conditions[i].State != volumes.Failed {
			conditions[i] = held[j].Condition
		}
	}
	return conditions, err
}

// writeLogFailure explains a failed attach, whose context may have ended, or returns nil.
func writeLogFailure(ctx context.Context, c *volumes.Catalog, v *volumes.Volume) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), catalog.InspectLimit)
	defer cancel()
	if reports, err := c.Reports(ctx, v); err == nil && reports[v.UID].Log.Failure != "" {
		return errs.E("", errs.IO, reports[v.UID].Log.Failure, nil).WithHint(meta.WriteLogRemedy)
	}
	return nil
}

func (o *volumeOptions) runVolumeDiscardLog(ctx context.Context, a *cli.App, in *cli.Input) error {
	return catalog.With(ctx, a, in, func(ctx context.Context, c *volumes.Catalog) error {
		ref := volumeRef(in)
		if err := c.DiscardWriteLog(ctx, ref, o.force); err != nil {
			return err
		}
		return a.Result(map[string]string{"discarded": ref.Name},
			"what could not be read of the write log of %s is discarded; check its filesystem before you use it", ref.Name)
	})
}
