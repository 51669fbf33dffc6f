package chunkclient

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
)

func appendCall(g chunk.Grant, b chunk.Block) *call {
	req := chunkrpc.PutRequest{Grant: g, ID: b.ID, Owner: b.Owner, Sums: b.Sums}
	return &call{op: "chunk.append", kind: chunkrpc.Append, req: &req, payload: b.Data, reply: &chunkrpc.Empty{}, dst: []byte{}}
}

// Append is Put for a block of a write log; see chunk.CheckAppend. Only a server's grant
// stores markers. A server that is too old for write logs is errs.Unavailable.
func (c *Client) Append(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	return c.data.do(ctx, appendCall(g, b))
}

// StartAppend begins an Append, and returns the function that finishes it. Usually it needs
// no goroutine, so a caller can reach several servers at once without a wake-up.
func (c *Client) StartAppend(timeout time.Duration, g chunk.Grant, b chunk.Block) (finish func() error) {
	deadline := time.Now().Add(timeout)
	ordinary := func() error {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		return c.Append(ctx, g, b)
	}
	var x *lane
	if len(b.Data) <= chunkrpc.ShortData {
		x = c.data.takeForShortCall()
	}
	if x == nil {
		done := make(chan error, 1)
		go func() { done <- ordinary() }()
		return func() error { return <-done }
	}
	request := appendCall(g, b)
	err := x.conn.SetWriteDeadline(deadline)
	if err == nil {
		err = x.send(request)
	}
	return func() error {
		whole := false
		deadline = time.Now().Add(timeout) // the caller may come much later
		if err == nil {
			err = x.conn.SetReadDeadline(deadline)
		}
		if err == nil {
			x.conn.Poll(&c.data.gate, pollLimit)
			whole, err = c.data.receive(x, request)
		}
		if whole && x.conn.SetDeadline(time.Time{}) == nil {
			c.data.give(x)
			return err
		}
		c.data.discard(x) // the server may have closed it while it was idle
		return ordinary()
	}
}
