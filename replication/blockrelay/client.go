package blockrelay

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/replication/blockio"
)

// idleTime ends the heartbeats of an unused connection.
const idleTime = time.Minute

// ClientConfig describes a Client. All fields are required.
type ClientConfig struct {
	Dial chunkclient.Dialer
	// Servers returns the addresses of the chunk servers, and the version of the cluster map that has them.
	Servers func() (addresses []string, mapVersion uint64)
	blockio.Reports
}

// Client reads and writes blocks through one chunk server at a time. Safe for concurrent use.
type Client struct {
	cfg     ClientConfig
	dialer  *dialer
	conn    *grpc.ClientConn
	queue   dataQueue
	writing *semaphore.Weighted // the server refuses more than writeMemory
	pending sync.WaitGroup      // writes that wait for late copies
}

// NewClient sends nothing.
func NewClient(cfg ClientConfig) (_ *Client, err error) {
	c := &Client{cfg: cfg, dialer: newDialer(cfg), queue: make(dataQueue, 1), writing: semaphore.NewWeighted(writeMemory)}
	c.conn, err = grpc.NewClient("passthrough:///relay", append(rpc.DialOptions(nil), grpc.WithContextDialer(c.dialer.dial),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: noPings}),
		grpc.WithInitialWindowSize(streamWindow), grpc.WithIdleTimeout(idleTime), grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second}, MinConnectTimeout: dialTimeout,
		}))...)
	return c, err
}

// Supported is false for a while after ErrUnsupported.
func (c *Client) Supported() bool { return c.dialer.supported() }

// Connect begins to connect ahead of the first call.
func (c *Client) Connect() { c.conn.Connect() }

// Reach returns once a chunk server has accepted the connection, or none has.
func (c *Client) Reach(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if _, err := rpc.OpenFrames(ctx, c.conn, rpc.ErrorCodec{}); err != nil {
		return broken(ctx, err)
	}
	return nil
}

// Window returns the bytes that the link takes in about two round trips, or 0 before the first connection.
func (c *Client) Window() int {
	if conn := c.dialer.current.Load(); conn != nil {
		return conn.Window()
	}
	return 0
}

// Close reports the copies that are still pending as failed. No call may be running.
func (c *Client) Close() error {
	defer c.pending.Wait()
	return c.conn.Close()
}

func (c *Client) begin(ctx context.Context, req *request) (rpc.FrameStream, error) {
	s, err := rpc.OpenFrames(ctx, c.conn, rpc.ErrorCodec{})
	if err != nil {
		return nil, err
	}
	_, req.mapVersion = c.cfg.Servers()
	return s, send(s, req)
}

// Choose is blockio.Readers.Choose on the server.
func (c *Client) Choose(cold, maybeDeleted bool) blockio.ReadFunc {
	return func(ctx context.Context, g chunk.Grant, members []chunk.ServerID, id chunk.BlockID, off uint32, dst []byte) error {
		return c.read(ctx, &request{members: members, cold: cold, maybeDeleted: maybeDeleted, grant: g, id: id, off: off, length: uint32(len(dst))}, dst)
	}
}

func (c *Client) read(ctx context.Context, req *request, dst []byte) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var r reply
	s, err := c.begin(ctx, req)
	if err == nil {
		err = receive(s, &r)
	}
	switch {
	case err != nil:
		return broken(ctx, err)
	case r.kind == replyLikelyDeleted:
		return blockio.ErrLikelyDeleted
	case r.kind == replyLimited:
		return blockio.ErrLimited
	case r.kind != replyDone:
		if errs.Is(r.failure(), errs.Unavailable) && !req.cold {
			c.dialer.suspect()
		}
		return r.failure()
	}
	data, err := receiveData(s)
	if err != nil {
		return broken(ctx, err)
	}
	if len(data) != len(dst) {
		return errs.E("block.relay", errs.Corrupt, fmt.Sprintf("%d of %d bytes arrived", len(data), len(dst)), nil)
	}
	copy(dst, data)
	return nil
}

// failure is never nil.
func (r *reply) failure() error {
	if err := r.err.Err(); err != nil {
		return err
	}
	return errs.E("block.relay", errs.Corrupt, fmt.Sprintf("a reply of kind %d", r.kind), nil)
}

// Put is blockio.Writer.PutRenewing on the server. It sends the block again only if the call breaks or the server lacks memory, and does not keep b.Data.
func (c *Client) Put(ctx context.Context, grants blockio.GrantSource, p blockio.Placement, b chunk.Block) (blockio.Ack, error) {
	if c.writing.Acquire(ctx, memoryFor(b.Sums)) != nil {
		return blockio.Ack{}, chunk.Ended("block.relay", ctx)
	}
	defer c.writing.Release(memoryFor(b.Sums))
	b.Data = bytes.Clone(b.Data) // gRPC keeps it
	w := write{Client: c, grants: grants, placement: p, block: b}
	for attempt := 0; ; attempt++ {
		ack, err := w.attempt(ctx)
		if !errs.Is(err, errs.Unavailable) {
			return ack, err
		}
		if !w.Supported() {
			return ack, ErrUnsupported
		}
		if attempt == 1 {
			w.reportWaiting(0, err)
		}
		if retry.Sleep(ctx, retry.Backoff{Min: 50 * time.Millisecond, Max: time.Second}.Delay(attempt)) != nil {
			return ack, chunk.Ended("block.relay", ctx)
		}
	}
}

// write is one call of Put.
type write struct {
	*Client
	grants    blockio.GrantSource
	placement blockio.Placement
	block     chunk.Block
	waits     int
}

func (w *write) copies() int { return max(w.placement.Quorum, w.placement.MinCopies) }

func (w *write) reportWaiting(durable uint32, err error) {
	w.waits++
	w.cfg.OnWaiting(blockio.Waiting{Block: w.block.ID, PG: w.placement.PG, Durable: int(durable), Need: w.copies(), Attempt: w.waits, Err: err})
}

func (w *write) attempt(ctx context.Context) (blockio.Ack, error) {
	streaming, cancel := context.WithCancel(context.WithoutCancel(ctx)) // late copies outlive ctx
	defer context.AfterFunc(ctx, cancel)()
	s, r, err := w.awaitQuorum(streaming)
	if err != nil {
		cancel()
		return blockio.Ack{}, broken(ctx, err)
	}
	if r.kind != replyDone {
		cancel()
		return blockio.Ack{}, r.failure()
	}
	w.pending.Go(func() {
		defer cancel()
		w.reportLate(s, slices.Clone(r.pending))
	})
	return blockio.Ack{PG: w.placement.PG, Epoch: w.placement.Epoch, Acked: r.acked, Pending: slices.Clone(r.pending), Failed: r.failed}, nil
}

func (w *write) awaitQuorum(ctx context.Context) (s rpc.FrameStream, r reply, err error) {
	b := &w.block
	req := request{
		isWrite: true, members: w.placement.Members, pg: w.placement.PG, copies: uint32(w.copies()),
		id: b.ID, owner: b.Owner, sums: b.Sums, reserve: b.Reserve,
	}
	if req.grant, err = w.grants(ctx); err == nil {
		s, err = w.begin(ctx, &req)
	}
	if err == nil {
		_ = w.queue.send(s, b.Data) // the reply, or its absence, says why
	}
	for err == nil {
		switch err = receive(s, &r); {
		case err != nil:
		case r.kind == replyWaiting:
			w.reportWaiting(r.durable, r.err.Err())
			w.dialer.suspect()
		case r.kind == replyNeedGrant:
			if req.grant, err = w.grants(ctx); err == nil {
				err = send(s, &req.grant)
			}
		default:
			return s, r, nil
		}
	}
	return s, r, err
}

// reportLate reports each pending member exactly once.
func (w *write) reportLate(s rpc.FrameStream, pending []chunk.ServerID) {
	for len(pending) > 0 {
		var r reply
		err := receive(s, &r)
		i := slices.Index(pending, r.member)
		if err != nil || i < 0 {
			i, err = 0, errs.E("block.relay", errs.Unavailable, "the outcome of a copy is unknown", err)
		} else {
			err = r.err.Err()
		}
		w.cfg.OnLate(blockio.Late{Block: w.block.ID, PG: w.placement.PG, Epoch: w.placement.Epoch, Member: pending[i], Err: err})
		pending = slices.Delete(pending, i, i+1)
	}
}
