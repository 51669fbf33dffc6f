package plane

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/internal/retry"
)

// cancelPatience is how long a command that has been stopped tries to stop its merge.
const cancelPatience = 5 * time.Second

// ErrOutcomeUnknown is in the chain of an error if the control plane may still carry out the call.
var ErrOutcomeUnknown = errors.New("the change may have been applied, or may still be applied")

// relayChange makes the call for a merge, undo or rollback, and repeats it until the control plane has answered or ctx ends.
func (c *Client) relayChange(ctx context.Context, method string, in remote.Request) (json.RawMessage, error) {
	in.Key = rand.Text()
	for {
		out, err := c.exchange(ctx, method, in)
		if err == nil {
			return out.Reply, out.Error.Err()
		}
		if !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
			return nil, err
		}
		if retry.Sleep(ctx, time.Second) != nil {
			return nil, cmp.Or(c.cancelChange(ctx, in.Key), err)
		}
	}
}

func (c *Client) cancelChange(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelPatience)
	defer cancel()
	// An earlier release refuses this call, but has stopped the change with its connection.
	if _, err := c.exchange(ctx, remote.CallCancel, remote.Request{Call: json.RawMessage("{}"), Key: key}); err != nil {
		return errs.E("", errs.Unavailable, err.Error(), ErrOutcomeUnknown).
			WithHint("the drive gets all of the change or none; when the connection is back, `agentdrive drive log` or `agentdrive drive diff` shows which")
	}
	return nil
}
