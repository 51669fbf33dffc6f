package volumes

import (
	"context"
	"strings"

	"agentdrive/metaserver/meta"
)

// Usage returns the bytes stored in each volume, by UID.
func (c *Catalog) Usage(ctx context.Context) (map[string]uint64, error) {
	drives, err := c.Storage(ctx)
	if err != nil {
		return nil, err
	}
	used := map[string]uint64{}
	for uid, d := range drives {
		used[uid] = d.Bytes
	}
	return used, nil
}

// Storage returns how much each volume stores and in which tiers, by UID.
func (c *Catalog) Storage(ctx context.Context) (map[string]meta.DriveUse, error) {
	groups, err := driveGroups(ctx, c.meta)
	if err != nil {
		return nil, err
	}
	used := map[string]meta.DriveUse{}
	for _, r := range groups {
		for _, d := range r.Drives {
			if uid, ok := strings.CutPrefix(d.Name, meta.HiddenDrive("")); ok {
				used[uid] = d
			}
		}
	}
	return used, nil
}
