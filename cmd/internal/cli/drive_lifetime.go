package cli

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/lifetime"
	"agentdrive/internal/errs"
)

// withLifetimes only warns of a failure, because a control plane before 0.7 does not tell lifetimes.
func (a *App) withLifetimes(ctx context.Context, c Cluster, drives ...admin.Drive) []admin.Drive {
	if err := c.AddLifetimes(ctx, drives); errs.Is(err, errs.Refused) {
		a.note("agentdrive: warning: the control plane does not tell when forks expire; upgrade it")
	} else if err != nil {
		a.note("agentdrive: warning: cannot tell when forks expire: %v", err)
	}
	return drives
}

func (a *App) setLifetime(ctx context.Context, in *Input, drive, ttl string) error {
	if err := refuseServers(in, "--ttl"); err != nil {
		return err
	}
	return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var got struct{ ExpiresAt string }
		err := c.Call(ctx, http.MethodPut, "/drives/"+url.PathEscape(drive), map[string]map[string]string{"metadata": {}, "spec": {"ttl": ttl}}, &got)
		if err == nil && got.ExpiresAt == "" && ttl != "never" {
			return errs.E("", errs.Version, "the control plane has ignored --ttl", nil).WithHint("upgrade the control plane")
		}
		return err
	})
}

func describeLifetime(l lifetime.Lifetime) string {
	switch {
	case l.EndsWith != "":
		return "with " + l.EndsWith
	case l.ExpiresAt.IsZero():
		return "never"
	}
	return l.ExpiresAt.UTC().Format(time.RFC3339)
}

// expiresColumn returns the heading and the cells of a table's last column, with their tabs. They are empty if nothing expires.
func expiresColumn[T any](rows []T, of func(T) lifetime.Lifetime) (heading string, cell func(T) string) {
	if !slices.ContainsFunc(rows, func(row T) bool { return of(row) != lifetime.Lifetime{} }) {
		return "", func(T) string { return "" }
	}
	return "\tEXPIRES", func(row T) string { return "\t" + describeLifetime(of(row)) }
}
