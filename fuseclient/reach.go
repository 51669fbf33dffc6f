package fuseclient

import (
	"context"
	"errors"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
)

// ReachChunkServers returns as soon as one chunk server accepts a connection, and
// logs those that do not. errs.Unavailable: none did within timeout, so reads and
// writes would wait. The client must have its own Link.
func (c *Client) ReachChunkServers(ctx context.Context, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		err := c.dialChunkServers(deadline)
		if err == nil {
			return nil
		}
		_ = retry.Sleep(ctx, 250*time.Millisecond)
		if ctx.Err() != nil || time.Until(deadline) < time.Second {
			return errs.E("mount", errs.Unavailable, "the metadata servers answer, but no chunk server is reachable", err).
				WithHint("check `agentdrive status`; behind NAT or in a virtual machine, mount with --proxy, or start the chunk servers with --advertise")
		}
		refresh, cancel := context.WithDeadline(ctx, deadline)
		_ = c.run.data.refresh(refresh) // the old map will do
		cancel()
	}
}

func (c *Client) dialChunkServers(deadline time.Time) error {
	servers := c.run.data.currentMap().ChunkServers
	if len(servers) == 0 {
		return errors.New("none has joined the cluster")
	}
	if c.run.data.relaysAll() {
		ctx, cancel := context.WithDeadline(c.run.ctx, deadline)
		defer cancel()
		return c.run.data.relay.Reach(ctx)
	}
	network := rpc.Secured{Network: c.link.cfg.Network, Server: c.link.cfg.Server}
	results := make(chan error, len(servers))
	for _, s := range servers {
		go func() {
			ctx, cancel := context.WithDeadline(c.run.ctx, deadline)
			defer cancel()
			conn, err := network.Dial(ctx, s.Address)
			if err == nil {
				conn.Close()
			}
			results <- err
		}()
	}
	var failed []error
	for i := range servers {
		if err := <-results; err != nil {
			failed = append(failed, err)
			continue
		}
		go func() {
			for range servers[i+1:] {
				failed = append(failed, <-results)
			}
			if err := errors.Join(failed...); err != nil && c.run.ctx.Err() == nil {
				c.run.log.Warn("some chunk servers are unreachable; reads and writes that need them will wait", "err", err)
			}
		}()
		return nil
	}
	return errors.Join(failed[:min(len(failed), 3)]...)
}
