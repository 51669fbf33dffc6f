package fuseclient

import (
	"context"
	"fmt"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// versionProbe bounds one attempt to fetch the cluster version.
const versionProbe = 2 * time.Second

// requireVersion fails with errs.Unsupported if the cluster has not committed a
// version. An outage is no answer: it waits for the servers until cancel closes.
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
