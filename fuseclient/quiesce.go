package fuseclient

import (
	"context"
	"strings"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
)

// Quiesce publishes everything, ends the session and makes later operations wait
// for Resume. The process can then be paused or copied without loss. errs.Busy,
// unless force: locks or deleted open files would be lost. As in Drain, rate limits delay it only briefly.
func (c *Client) Quiesce(ctx context.Context, force bool) error {
	defer c.run.drain()()
	return c.run.do(kernel.NewCall(ctx.Done(), 0), core.Quiesce{Force: force}).Err
}

// Resume ends Quiesce and waits for a session. If ctx ends first, the client keeps trying.
func (c *Client) Resume(ctx context.Context) error {
	r := c.run
	r.step(core.Wake{})
	for {
		r.mu.Lock()
		state, changed := r.state, r.changed
		r.mu.Unlock()
		switch {
		case state.State == core.StateReady:
			return nil
		case state.State == core.StateEnded && state.Err != nil:
			hint := strings.TrimPrefix(errs.HintOf(state.Err)+"; then unmount the drive, and mount it again", "; then ")
			return errs.E("", errs.Other, "the mount has ended", state.Err).WithHint(hint)
		case state.State == core.StateEnded:
			return errs.E("resume", errs.Expired, state.Text, nil)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.E("resume", errs.Timeout, "no session with the metadata servers yet", ctx.Err())
		}
	}
}
