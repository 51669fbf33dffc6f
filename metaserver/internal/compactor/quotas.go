package compactor

import (
	"context"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// quotaRest is how many times the duration of a search for quotas passes before the next. It reads every drive.
const quotaRest = 100

// countQuotas completes the directory quotas whose trees were too large to count when they were
// set, or whose count was cut off by an election, a fork or a backup. It runs here because it is
// paced like a scan.
func (c *Compactor) countQuotas(ctx context.Context) error {
	uncounted := map[meta.DriveID][]meta.Ino{}
	err := c.cfg.Group.View(func(v kv.View, index uint64) (err error) {
		began := c.cfg.Clock.Mono()
		if index == c.counted || began < c.nextCount {
			return nil
		}
		for id, d := range c.drives {
			if uncounted[id], err = d.space.UncountedQuotas(v); err != nil {
				return err
			}
		}
		c.counted, c.nextCount = index, began+quotaRest*(c.cfg.Clock.Mono()-began)
		return nil
	})
	for id, dirs := range uncounted {
		for _, dir := range dirs {
			if err := c.countQuota(ctx, id, dir); err != nil {
				c.counted = 0
				c.report(ctx, id, err)
			}
		}
	}
	return err
}

func (c *Compactor) countQuota(ctx context.Context, drive meta.DriveID, dir meta.Ino) error {
	var count *state.CompleteDirQuota
	err := c.cfg.Group.View(func(v kv.View, _ uint64) (err error) {
		count, err = state.CountDirQuota(v, drive, dir, func() error { return c.yield(ctx) })
		return err
	})
	if count == nil {
		return err
	}
	return c.copier.submit(ctx, count)
}
