// Package chunkclient speaks to a chunk server. A Client is a chunk.Store.
//
// Errors of the server arrive with their kind and name the peer; a server
// that cannot be reached is errs.Unavailable at once, not after a timeout. A
// peer that hangs costs the caller its context; other clients are not affected.
//
// This package is not a supported API.
package chunkclient

import (
	"context"
	"fmt"
	"hash/crc32"
	"net"
	"strings"
	"sync"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

// Dialer opens a byte stream to an address.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// Config describes a client. Addr and Dial are required.
type Config struct {
	Addr  string // as in package rpc
	Dial  Dialer
	Conns int // writes in flight, each on its own connection, and as many reads and cold reads; default 32
}

// Client is a chunk server seen from elsewhere. Safe for concurrent use.
type Client struct {
	addr  string
	small *grpc.ClientConn // for calls without block data
	data  *lanes

	closeOnce sync.Once
}

var _ chunk.Store = (*Client)(nil)

// network makes a Dialer an rpc.Network.
type network struct{ dial Dialer }

func (n network) Dial(ctx context.Context, addr string) (net.Conn, error) { return n.dial(ctx, addr) }

func (n network) Listen(addr string) (net.Listener, error) {
	return nil, errs.E("chunkclient.listen", errs.Unsupported, addr, nil)
}

// Dial makes a client. It connects when first used and again whenever the
// connection was lost. errs.Usage for a malformed address.
func Dial(cfg Config) (*Client, error) {
	if cfg.Conns == 0 {
		cfg.Conns = 32
	}
	if cfg.Dial == nil || cfg.Conns < 0 {
		return nil, errs.E("chunkclient.dial", errs.Invalid, fmt.Sprintf("no dialer, or %d connections", cfg.Conns), nil)
	}
	small, err := rpc.NewClient(network{cfg.Dial}, cfg.Addr)
	if err != nil {
		return nil, errs.E("chunkclient.dial", errs.Other, "", err)
	}
	return &Client{addr: cfg.Addr, small: small, data: newLanes(cfg.Addr, cfg.Dial, cfg.Conns)}, nil
}

// Addr is the address of the server.
func (c *Client) Addr() string { return c.addr }

// Close ends the connections; calls in flight fail with errs.Unavailable. A second call
// does nothing.
func (c *Client) Close() error {
	var err error
	c.closeOnce.Do(func() {
		c.data.close()
		err = c.small.Close()
	})
	return err
}

// call does one gRPC call and decodes the reply.
func (c *Client) call(ctx context.Context, method string, req, reply wire.Message) error {
	op := "chunk." + strings.ToLower(method)
	if err := chunk.Ended(op, ctx); err != nil {
		return err
	}
	in, err := rpc.CallUnary(ctx, c.small, rpc.ErrorCodec{}, rpc.Method{Service: chunkrpc.Service, Name: method}, chunkrpc.Encode(req))
	if err != nil {
		err = rpcerr.FromStatus(op, c.addr, err)
		if errs.Is(err, errs.Canceled) && ctx.Err() == nil { // by Close, not by the caller
			err = errs.E(op, errs.Unavailable, c.addr, err)
		}
		return err
	}
	if err := chunkrpc.Decode(in, reply); err != nil {
		return errs.E(op, errs.Other, c.addr, err)
	}
	return nil
}

// Put implements chunk.Store.
func (c *Client) Put(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	const op = "chunk.put"
	if err := b.CheckForm(op); err != nil { // do not send what will be refused
		return err
	}
	req := chunkrpc.PutRequest{Grant: g, ID: b.ID, Owner: b.Owner, Sums: b.Sums}
	send := func(kind chunkrpc.Kind) error {
		return c.data.do(ctx, &call{op: op, kind: kind, req: &req, payload: b.Data, reply: &chunkrpc.Empty{}, dst: []byte{}})
	}
	err := send(chunkrpc.Put)
	if b.Reserve && errs.Is(err, errs.NoSpace) && send(chunkrpc.PutReserve) == nil {
		return nil
	}
	return err
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Read implements chunk.Store.
func (c *Client) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	return c.read(ctx, g, id, off, dst, false)
}

func (c *Client) read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte, cold bool) error {
	const op = "chunk.get"
	if err := chunk.CheckRange(op, id, 0, uint32(min(len(dst), chunk.MaxBlock+1)), chunk.MaxBlock); err != nil {
		return err
	}
	req := chunkrpc.GetRequest{Grant: g, ID: id, Off: off, Length: uint32(len(dst))}
	var reply chunkrpc.GetReply
	get := &call{op: op, kind: chunkrpc.Get, cold: cold, req: &req, reply: &reply, dst: dst}
	var err error
	if cold || len(dst) > maxBatchedRead {
		err = c.data.do(ctx, get)
	} else {
		err = c.data.doInBatch(ctx, g.Owner, get, &reply)
	}
	if err != nil {
		return err
	}
	if crc32.Checksum(dst, castagnoli) != reply.Sum {
		return errs.E(op, errs.Corrupt, fmt.Sprintf("%s: block %s: the checksum of %d bytes is wrong", c.addr, id, len(dst)), nil)
	}
	return nil
}

// Fetch returns a whole block, verified.
func (c *Client) Fetch(ctx context.Context, g chunk.Grant, id chunk.BlockID) (chunk.Block, error) {
	const op = "chunk.fetch"
	var reply chunkrpc.FetchReply
	ask := call{op: op, kind: chunkrpc.Fetch, req: &chunkrpc.FetchRequest{Grant: g, ID: id}, reply: &reply}
	if err := c.data.do(ctx, &ask); err != nil {
		return chunk.Block{}, err
	}
	b := chunk.Block{ID: id, Owner: reply.Owner, Sums: reply.Sums, Data: ask.dst}
	if err := b.Check(op); err != nil {
		return chunk.Block{}, errs.E(op, errs.Corrupt, c.addr, err)
	}
	return b, nil
}

// Has implements chunk.Store.
func (c *Client) Has(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) ([]bool, error) {
	var reply chunkrpc.HasReply
	if err := c.call(ctx, chunkrpc.Has, &chunkrpc.HasRequest{Grant: g, IDs: ids}, &reply); err != nil {
		return nil, err
	}
	if len(reply.Has) != len(ids) {
		return nil, c.malformed("chunk.has", len(reply.Has), len(ids))
	}
	return reply.Has, nil
}

func (c *Client) malformed(op string, got, want int) error {
	return errs.E(op, errs.Corrupt, fmt.Sprintf("%s answered %d ids, expected %d", c.addr, got, want), nil)
}

// Delete implements chunk.Store.
func (c *Client) Delete(ctx context.Context, g chunk.Grant, ids []chunk.BlockID) error {
	return c.call(ctx, chunkrpc.Delete, &chunkrpc.DeleteRequest{Grant: g, IDs: ids}, &chunkrpc.Empty{})
}

// List implements chunk.Store.
func (c *Client) List(ctx context.Context, g chunk.Grant, owner *chunk.Owner, after chunk.BlockID, limit int) ([]chunk.Info, error) {
	req := chunkrpc.ListRequest{Grant: g, After: after, Limit: int64(limit)}
	if owner != nil {
		req.Owned, req.Owner = true, *owner
	}
	var reply chunkrpc.ListReply
	err := c.call(ctx, chunkrpc.List, &req, &reply)
	return reply.Infos, err
}

// Status implements chunk.Store.
func (c *Client) Status(ctx context.Context) (chunk.Status, error) {
	var reply chunkrpc.StatusReply
	err := c.call(ctx, chunkrpc.Status, &chunkrpc.Empty{}, &reply)
	return reply.Status, err
}

// Saved returns chunk.Status.Saved, which Status leaves out. It is 0 for a server up to release 0.6.
func (c *Client) Saved(ctx context.Context) (uint64, error) {
	var reply chunkrpc.SavedReply
	err := c.call(ctx, chunkrpc.Saved, &chunkrpc.Empty{}, &reply)
	if errs.Is(err, errs.Unsupported) {
		return 0, nil
	}
	return reply.Bytes, err
}

// Joined reports whether the server has registered with its cluster since it started. A server up to release 0.6 cannot tell, and counts as joined.
func (c *Client) Joined(ctx context.Context) (bool, error) {
	var reply chunkrpc.JoinedReply
	err := c.call(ctx, chunkrpc.Joined, &chunkrpc.Empty{}, &reply)
	if errs.Is(err, errs.Unsupported) {
		return true, nil
	}
	return reply.Joined, err
}

// Pull has the server fetch blocks from the server at address from and store
// them; the results stand in the order of ids. The grant needs the rights to
// read and to write. Blocks that it already has intact are not fetched.
func (c *Client) Pull(ctx context.Context, g chunk.Grant, from string, ids []chunk.BlockID) ([]chunk.PullResult, error) {
	var reply chunkrpc.PullReply
	if err := c.call(ctx, chunkrpc.Pull, &chunkrpc.PullRequest{Grant: g, From: from, IDs: ids}, &reply); err != nil {
		return nil, err
	}
	if len(reply.Results) != len(ids) {
		return nil, c.malformed("chunk.pull", len(reply.Results), len(ids))
	}
	results := make([]chunk.PullResult, len(ids))
	for i := range ids {
		results[i] = chunk.PullResult{ID: ids[i], Err: reply.Results[i].Err()}
	}
	return results, nil
}

// Health implements chunk.HealthReporter. A server of the first release answers
// errs.Unsupported.
func (c *Client) Health(ctx context.Context, g chunk.Grant) (chunk.Health, error) {
	var reply chunkrpc.HealthReply
	err := c.call(ctx, chunkrpc.Health, &chunkrpc.HealthRequest{Grant: g}, &reply)
	return reply.Health, err
}
