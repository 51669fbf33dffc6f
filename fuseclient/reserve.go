package fuseclient

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

const (
	// reserveTimeout is how long a write waits for garbage, or when even the reserve is full. What
	// was deleted before it is freed within that time.
	reserveTimeout = time.Minute
	reserveRetry   = time.Second
)

// UseReserve lets the blocks of all sessions on the client's link take the space that
// full chunk servers keep for deleting. It is for writers that must write in order to
// delete, such as a filesystem on a volume.
func (c *Client) UseReserve(use bool) { c.run.data.useReserve.Store(use) }

// ClusterFull reports whether so many chunk servers are full that some blocks cannot
// be stored. errs.Unavailable: too few have answered to tell.
func (c *Client) ClusterFull(ctx context.Context) (bool, error) {
	d := c.run.data
	m := d.currentMap()
	var full, free atomic.Int64
	var wg sync.WaitGroup
	for _, s := range m.ChunkServers {
		store, err := d.servers.Store(s.ID)
		if err != nil || m.StateOf(meta.ChunkRef(s.ID)) != meta.ServerActive {
			continue
		}
		wg.Go(func() {
			if st, err := store.Status(ctx); err == nil && st.Free == 0 {
				full.Add(1)
			} else if err == nil {
				free.Add(1)
			}
		})
	}
	wg.Wait()
	need := int64(max(m.Quorum, m.MinCopies))
	switch {
	case full.Load() > int64(m.Copies)-need:
		return true, nil
	case free.Load() < need:
		return false, errs.E("cluster.space", errs.Unavailable, "too few chunk servers answer", nil)
	}
	return false, nil
}

// awaitReserve pauses a write that began at the given time, and reports whether to retry it.
func awaitReserve(ctx context.Context, began time.Time) bool {
	if time.Since(began) > reserveTimeout {
		return false
	}
	return retry.Sleep(ctx, reserveRetry) == nil
}
