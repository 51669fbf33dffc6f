package fuseclient

import (
	"context"
	"fmt"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// versionProbe bounds one attempt to fetch the cluster version.
const versionProbe = 2 * time.Second

// trackVersionLocked tells the core the cluster version. While that is below the newest version,
// each call also fetches the cluster map in the background.
func (r *runner) trackVersionLocked() {
	r.passVersionLocked()
	if r.coreVersion >= meta.MaxClusterVersion || r.refreshing {
		return
	}
	r.refreshing = true
	r.spawn(func() {
		ctx, stop := context.WithTimeout(r.ctx, versionProbe)
		defer stop()
		if err := r.data.refresh(ctx); err != nil {
			r.log.Debug("cannot fetch the cluster map", "err", err)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.refreshing = false
		r.passVersionLocked()
	})
}

func (r *runner) passVersionLocked() {
	if have := r.data.currentMap().ClusterVersion; have > r.coreVersion {
		r.coreVersion = have
		r.stepLocked(core.ClusterVersion{Version: have})
	}
}

// RequireVersion fails with errs.Unsupported if the cluster has not committed a version.
func (c *Client) RequireVersion(ctx context.Context, want meta.ClusterVersion) error {
	return c.run.requireVersion(ctx.Done(), want)
}

// requireVersion fails with errs.Unsupported if the cluster has not committed a
// version. During an outage it waits for the servers until cancel is closed.
func (r *runner) requireVersion(cancel <-chan struct{}, want meta.ClusterVersion) error {
	if meta.ClusterVersion(r.version.Load()) >= want {
		return nil
	}
	for fresh := false; ; {
		if have := r.data.currentMap().ClusterVersion; have >= want {
			r.version.Store(uint32(have))
			return nil
		}
		if fresh {
			return errs.E("mount", errs.Unsupported, fmt.Sprintf("the operation needs cluster version %d", want), nil).
				WithHint("upgrade all metadata servers")
		}
		ctx, stop := context.WithTimeout(r.ctx, versionProbe)
		err := r.data.refresh(ctx)
		stop()
		if fresh = err == nil; fresh {
			continue
		}
		select {
		case <-time.After(mapRetry):
		case <-cancel:
			return errs.E("mount", errs.Interrupted, "", err)
		case <-r.ctx.Done():
			return errs.E("mount", errs.Expired, "the mount is shut down", nil)
		}
	}
}

// requiredVersion returns the cluster version that a request must wait for. Only
// mutations and FindInode wait: the core does without the other reads that the servers lack.
func requiredVersion(request any) meta.ClusterVersion {
	if op, ok := request.(meta.Op); ok && (!op.Kind().IsRead() || op.Kind() == meta.KindFindInode) {
		return meta.Describe(op).MinVersion
	}
	return meta.ClusterV1
}
