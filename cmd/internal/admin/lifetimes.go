package admin

import (
	"context"
	"strings"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/lifetime"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

// ForAccount returns a client whose calls the account's control plane makes.
func ForAccount(version string, account *plane.Client) *Client {
	return &Client{version: version, mc: account.Metadata(), isRelayed: true}
}

// AddLifetimes implements cli.Cluster.
func (c *Client) AddLifetimes(ctx context.Context, drives []Drive) (err error) {
	var only string
	if len(drives) == 1 && !strings.Contains(drives[0].Name, "--") { // otherwise it may be in any workspace
		only = drives[0].Name
	}
	var all map[meta.DriveID]lifetime.Lifetime
	if c.isRelayed {
		err = c.mc.Leader(ctx, 0, remote.CallLifetimes, &remote.LifetimesCall{Prefix: only}, &all)
	} else if only != "" {
		all, err = lifetime.ReadOne(ctx, kernel.NewCluster(c.mc), plane.Workspace, only)
	} else {
		all, err = lifetime.Read(ctx, kernel.NewCluster(c.mc), "")
	}
	for i, d := range drives {
		drives[i].Lifetime = all[meta.DriveID(d.ID)]
	}
	return err
}
