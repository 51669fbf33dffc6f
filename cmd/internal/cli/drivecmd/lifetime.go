package drivecmd

import (
	"context"
	"net/http"
	"net/url"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
)

// withLifetimes only warns of a failure, because a control plane before 0.7 does not tell lifetimes.
func withLifetimes(ctx context.Context, a *cli.App, c cli.Cluster, drives ...admin.Drive) []admin.Drive {
	if err := c.AddLifetimes(ctx, drives); errs.Is(err, errs.Refused) {
		a.Note("agentdrive: warning: the control plane does not tell when forks expire; upgrade it")
	} else if err != nil {
		a.Note("agentdrive: warning: cannot tell when forks expire: %v", err)
	}
	return drives
}

func setLifetime(ctx context.Context, a *cli.App, in *cli.Input, drive, ttl string) error {
	if err := selector.RefuseServers(in, "--ttl"); err != nil {
		return err
	}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var got struct{ ExpiresAt string }
		err := c.Call(ctx, http.MethodPut, "/drives/"+url.PathEscape(drive), map[string]map[string]string{"metadata": {}, "spec": {"ttl": ttl}}, &got)
		if err == nil && got.ExpiresAt == "" && ttl != "never" {
			return errs.E("", errs.Version, "the control plane has ignored --ttl", nil).WithHint("upgrade the control plane")
		}
		return err
	})
}
