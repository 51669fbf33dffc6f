//go:build linux

package clustercmd

import (
	"context"
	"errors"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// upgrading is a healthy Cluster whose version rises with each call of Health.
type upgrading struct {
	cli.Cluster
	version meta.ClusterVersion
}

func (u *upgrading) Health(context.Context) (admin.Status, error) {
	u.version++
	return admin.Status{Healthy: true, Serving: true, ClusterVersion: uint32(u.version)}, nil
}

func (*upgrading) Close() error { return nil }

func awaitCluster(ctx context.Context, t *testing.T, c cli.Cluster) error {
	d := cluster.Dir(t.TempDir())
	if err := os.WriteFile(d.KeyFile(), trust.New().Text(), 0o600); err != nil {
		t.Fatal(err)
	}
	a := &cli.App{Deps: cli.Deps{Connect: func([]string, *trust.Key) (cli.Cluster, error) { return c, nil }}, Stderr: io.Discard}
	return awaitServing(ctx, a, d, cluster.Config{})
}

func TestUpWaitsForTheClusterVersion(t *testing.T) {
	c := &upgrading{version: meta.MaxClusterVersion - 2}
	if err := awaitCluster(t.Context(), t, c); err != nil || c.version != meta.MaxClusterVersion {
		t.Errorf("ready at cluster version %d: %v", c.version, err)
	}
}

// starting is a Cluster that applies step entries of its log between two calls of Health.
type starting struct {
	upgrading
	status admin.Status
	step   uint64
}

func (s *starting) Health(context.Context) (admin.Status, error) {
	s.status.Replayed += s.step
	return s.status, nil
}

func TestUpGivesUpOnlyWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		await := func(c *starting) error {
			ctx, cancel := context.WithTimeout(t.Context(), settle/2+time.Millisecond)
			defer cancel()
			return awaitCluster(ctx, t, c)
		}
		if err := await(&starting{step: 1}); !errors.Is(err, cluster.ErrProgressing) {
			t.Errorf("while the log is applied: %v", err)
		}
		if err := await(&starting{status: admin.Status{Replayed: 7}}); !errs.Is(err, errs.Timeout) {
			t.Errorf("without progress: %v", err)
		}
		if err := await(&starting{status: admin.Status{Serving: true}}); err != nil {
			t.Errorf("while it serves: %v", err)
		}
	})
}
