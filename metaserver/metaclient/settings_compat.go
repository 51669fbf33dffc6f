package metaclient

import (
	"context"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// SetSharedPages is SetSettings for meta.Settings.SharedPages.
func (c *Client) SetSharedPages(ctx context.Context, drive string, on bool) error {
	return c.SetSettings(ctx, drive, meta.SettingsChange{Names: []string{"shared-pages"}, To: meta.Settings{SharedPages: on}})
}

// lacksSetSettings reports whether err may come from a group, a server or a control plane before
// meta.GateSettings, which has an own call for each of the changed settings.
func lacksSetSettings(err error, changed []meta.Setting) bool {
	return (errs.Is(err, errs.Version) || errs.Is(err, errs.Unsupported) || errs.Is(err, errs.Refused)) &&
		!slices.ContainsFunc(changed, func(s meta.Setting) bool { return s.Gate >= meta.GateSettings })
}

func (c *Client) setSettingsSingly(ctx context.Context, q *meta.SettingsCall) error {
	if slices.Contains(q.Names, "pack-after") {
		call := &meta.PackingCall{Group: q.Group, Drive: q.Drive, After: meta.DefaultPackAfter}
		if q.To.PackAfter != nil {
			call.After = time.Duration(*q.To.PackAfter)
		}
		if err := c.Leader(ctx, q.Group, meta.CallSetPacking, call, &meta.Empty{}); err != nil {
			return err
		}
	}
	if !slices.Contains(q.Names, "shared-pages") {
		return nil
	}
	return c.Leader(ctx, q.Group, meta.CallSetSharedPages, &meta.SharedPagesCall{Group: q.Group, Drive: q.Drive, On: q.To.SharedPages}, &meta.Empty{})
}
