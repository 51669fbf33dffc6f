//go:build linux

package clustercmd

import (
	"context"
	"io"
	"os"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// upgrading is a healthy Cluster whose version rises with each call of Status.
type upgrading struct {
	cli.Cluster
	version meta.ClusterVersion
}

func (u *upgrading) Status(context.Context) (admin.Status, error) {
	u.version++
	return admin.Status{Healthy: true, Serving: true, ClusterVersion: uint32(u.version)}, nil
}

func (*upgrading) Close() error { return nil }

func TestUpWaitsForTheClusterVersion(t *testing.T) {
	c, d := &upgrading{version: meta.MaxClusterVersion - 2}, cluster.Dir(t.TempDir())
	if err := os.WriteFile(d.KeyFile(), trust.New().Text(), 0o600); err != nil {
		t.Fatal(err)
	}
	a := &cli.App{Deps: cli.Deps{Connect: func([]string, *trust.Key) (cli.Cluster, error) { return c, nil }}, Stderr: io.Discard}
	if err := awaitServing(t.Context(), a, d, cluster.Config{}); err != nil || c.version != meta.MaxClusterVersion {
		t.Errorf("ready at cluster version %d: %v", c.version, err)
	}
}
