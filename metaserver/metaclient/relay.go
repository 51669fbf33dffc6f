package metaclient

import (
	"context"
	"encoding/json"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// NewRelayed returns a client that reaches no server itself. It hands the calls of Leader and Any,
// as JSON, to a relay that finds the leader and may refuse them. Such a client opens no streams.
func NewRelayed(relay func(ctx context.Context, method string, call []byte) (reply []byte, err error)) *Client {
	c := newClient(Config{Network: rpc.TCP{}})
	c.relay = relay
	return c
}

func (c *Client) callRelay(ctx context.Context, method string, call, reply any) error {
	text, err := json.Marshal(call)
	if err != nil {
		return errs.E("metaclient.call", errs.Invalid, method, err)
	}
	if text, err = c.relay(ctx, method, text); err != nil {
		return err
	}
	if err := json.Unmarshal(text, reply); err != nil {
		return errs.E("metaclient.call", errs.Corrupt, "reply of "+method, err)
	}
	return nil
}
