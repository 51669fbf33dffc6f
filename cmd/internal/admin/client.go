// Package admin is the client through which commands and the console inspect and
// change a cluster. Its types are the JSON output of those commands.
package admin

import (
	"cmp"
	"context"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Client administers one cluster. Interface cli.Cluster documents its methods.
type Client struct {
	version string
	mc      *metaclient.Client
	key     *trust.Key

	isRelayed bool // see ForAccount
}

// Connect returns a client of the cluster whose metadata servers listen on
// servers.
func Connect(version string, servers []string, key *trust.Key) (*Client, error) {
	mc, err := metaclient.New(metaclient.Config{Servers: servers, Network: rpc.TCP{}, Key: key})
	if err != nil {
		return nil, err
	}
	return New(version, mc, key), nil
}

// New returns a client that uses mc.
func New(version string, mc *metaclient.Client, key *trust.Key) *Client {
	return &Client{version: version, mc: mc, key: key}
}

// Close implements cli.Cluster.
func (c *Client) Close() error { return c.mc.Close() }

// CreateDrive implements cli.Cluster.
func (c *Client) CreateDrive(ctx context.Context, name string) (Drive, error) {
	if _, err := c.mc.CreateDrive(ctx, name); err != nil {
		return Drive{}, err
	}
	return c.Drive(ctx, name)
}

// Drives implements cli.Cluster. If a drive group fails, it returns the list with the error.
func (c *Client) Drives(ctx context.Context) ([]Drive, error) {
	all, err := c.mc.Drives(ctx)
	if err != nil {
		return nil, err
	}
	var ids []uint32
	for _, d := range all {
		ids = append(ids, d.Group)
	}
	groups, err := c.mc.Groups(ctx, ids)
	list := []Drive{}
	for _, d := range all {
		list = append(list, withUse(d, groups[d.Group]))
	}
	return list, err
}

func withUse(d meta.DriveInfo, g *meta.GroupReply) Drive {
	out := Drive{Name: d.Name, ID: uint64(d.ID), Group: d.Group, UsageUnknown: g == nil}
	if g == nil {
		return out
	}
	byID := func(u meta.DriveUse, id meta.DriveID) int { return cmp.Compare(u.ID, id) } // the order in which servers list them
	if i, found := slices.BinarySearchFunc(g.Drives, d.ID, byID); found {
		u := &g.Drives[i]
		out.Bytes, out.Files = u.Bytes, u.Files
		out.MaxBytes, out.MaxFiles, out.Limits = u.MaxBytes, u.MaxFiles, u.Limits
		out.Tiers, out.Settings = NewTiers(u.Tiers), u.AllSettings()
	}
	return out
}

// Drive implements cli.Cluster.
func (c *Client) Drive(ctx context.Context, name string) (Drive, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return Drive{}, err
	}
	g, err := c.mc.Group(ctx, meta.GroupCall{Group: d.Group, Drive: d.ID})
	if errs.Is(err, errs.Version) { // an older control plane relays no call with an unknown field
		g, err = c.mc.Group(ctx, meta.GroupCall{Group: d.Group})
	}
	if err != nil {
		return Drive{}, err
	}
	out := withUse(d, g)
	out.DirQuotas, err = c.mc.DirQuotas(ctx, d.Group, d.ID)
	return out, err
}

// SetQuota implements cli.Cluster.
func (c *Client) SetQuota(ctx context.Context, name string, q Quota) (Drive, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return Drive{}, err
	}
	call := &meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: q.MaxBytes, MaxFiles: q.MaxFiles}
	if err := c.mc.Leader(ctx, d.Group, meta.CallSetQuota, call, &meta.Empty{}); err != nil {
		return Drive{}, err
	}
	return c.Drive(ctx, name)
}

// Revoke implements cli.Cluster.
func (c *Client) Revoke(ctx context.Context, name string, tokens meta.Tokens) (int, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return 0, err
	}
	return c.mc.Revoke(ctx, d, tokens, 0)
}

// DeleteDrive implements cli.Cluster.
func (c *Client) DeleteDrive(ctx context.Context, name string, force bool) error {
	if drive, snapshot, ok := meta.SplitSnapshot(name); ok {
		return c.mc.DeleteSnapshot(ctx, drive, snapshot, force)
	}
	return c.mc.DeleteDrive(ctx, meta.DriveCall{Name: name, Force: force})
}
