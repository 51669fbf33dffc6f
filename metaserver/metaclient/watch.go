package metaclient

import (
	"context"
	"time"

	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// MapInterval is how often WatchMap fetches the cluster map.
const MapInterval = 5 * time.Second

// WatchMap fetches the cluster map periodically until Close, so that a long-lived
// client follows changes of the metadata servers. It passes each map to fn, if
// that is not nil, with a context that ends at Close.
func (c *Client) WatchMap(fn func(context.Context, *meta.MapReply)) {
	c.watchers.Go(func() {
		for retry.Sleep(c.ctx, MapInterval) == nil {
			ctx, cancel := context.WithTimeout(c.ctx, MapInterval)
			if m, err := c.Map(ctx); err == nil && fn != nil {
				fn(ctx, m)
			}
			cancel()
		}
	})
}
