package metaclient

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Settings returns the settings of a drive.
func (c *Client) Settings(ctx context.Context, drive string) (meta.Settings, error) {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return meta.Settings{}, err
	}
	g, err := c.Group(ctx, meta.GroupCall{Group: d.Group, Drive: d.ID})
	if err != nil {
		return meta.Settings{}, err
	}
	for _, use := range g.Drives {
		if use.ID == d.ID {
			return use.AllSettings(), nil
		}
	}
	return meta.Settings{}, errs.E("", errs.NotExist, "drive "+drive+" was deleted", nil)
}

// SetSettings changes settings of a drive. Its later forks inherit them.
func (c *Client) SetSettings(ctx context.Context, drive string, change meta.SettingsChange) error {
	changed, err := change.Changed()
	if err != nil {
		return err
	}
	for _, s := range changed {
		if err := c.needVersion(ctx, s.Gate, "the setting "+s.Name); err != nil {
			return err
		}
	}
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	call := &meta.SettingsCall{Group: d.Group, Drive: d.ID, SettingsChange: change}
	err = c.Leader(ctx, d.Group, meta.CallSetSettings, call, &meta.Empty{})
	if lacksSetSettings(err, changed) {
		return c.setSettingsSingly(ctx, call)
	}
	return err
}
