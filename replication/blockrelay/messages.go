// Package blockrelay moves blocks over a tunnel or a guest's proxy once. The client keeps one connection, to
// any chunk server, and that server runs package blockio for it with the client's own grant. See DESIGN.md.
//
// This package is not a supported API.
package blockrelay

import (
	"context"
	"time"

	"google.golang.org/grpc/status"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

const (
	version = 2 // the first with the whole of chunk.Grant
	// maxCalls bounds the calls of one connection.
	maxCalls = 256
	// writeMemory bounds the blocks of one connection that wait for their quorum.
	writeMemory = 64 << 20
	// streamWindow lets a whole block pass without an update of gRPC's own window.
	streamWindow = 2 * chunk.MaxBlock
	// noPings turns gRPC's pings off. They would wait behind data, and the connection has its own heartbeats.
	noPings = 365 * 24 * time.Hour
)

// request begins a call.
type request struct {
	mapVersion uint64 // of a cluster map that has the members
	members    []chunk.ServerID
	grant      chunk.Grant
	id         chunk.BlockID

	off, length        uint32 // of a read
	cold, maybeDeleted bool

	isWrite, reserve bool
	pg, copies       uint32
	sums             []uint32
	owner            chunk.Owner
}

func (r *request) Wire(c *wire.Coder) {
	c.U64(&r.mapVersion)
	wire.List(c, &r.members, wire.Uint[chunk.ServerID])
	r.grant.Wire(c)
	r.id.Wire(c)
	c.Bool(&r.isWrite)
	if !r.isWrite {
		c.Bool(&r.cold)
		c.Bool(&r.maybeDeleted)
		c.U32(&r.off)
		c.U32(&r.length)
		return
	}
	c.Bool(&r.reserve)
	c.U32(&r.pg)
	c.U32(&r.copies)
	wire.List(c, &r.sums, wire.Uint[uint32])
	r.owner.Wire(c)
}

// memoryFor returns the most bytes that a block with these checksums has.
func memoryFor(sums []uint32) int64 { return int64(min(len(sums)*chunk.SumStride, chunk.MaxBlock)) }

type replyKind uint8

const (
	replyDone          replyKind = iota // a write has its quorum, or the data of a read follows
	replyFailed                         // final
	replyLikelyDeleted                  // blockio.ErrLikelyDeleted
	replyLimited                        // blockio.ErrLimited
	replyWaiting                        // blockio.Waiting
	replyNeedGrant                      // the client answers with a chunk.Grant
	replyLate                           // blockio.Late; one follows replyDone for each pending member
)

type reply struct {
	kind                   replyKind
	err                    rpcerr.Record
	acked, pending, failed []chunk.ServerID
	member                 chunk.ServerID // of replyLate
	durable                uint32         // of replyWaiting
}

func (r *reply) Wire(c *wire.Coder) {
	wire.Uint(c, &r.kind)
	r.err.Wire(c)
	for _, list := range []*[]chunk.ServerID{&r.acked, &r.pending, &r.failed} {
		wire.List(c, list, wire.Uint[chunk.ServerID])
	}
	wire.Uint(c, &r.member)
	c.U32(&r.durable)
}

func send(s rpc.FrameStream, m wire.Message) error { return s.Send(wire.Marshal(nil, version, m)) }

func receive(s rpc.FrameStream, m wire.Message) error {
	b, err := s.Recv()
	if err != nil {
		return err
	}
	return wire.Unmarshal(b, version, m)
}

// dataQueue sends large payloads one after the other. If they shared a slow link, none would be complete until all are.
type dataQueue chan struct{}

// smallPayload bytes go beside the queue.
const smallPayload = 128 << 10

// send keeps data, and adds an empty frame, which gRPC accepts only when the data has nearly left.
func (q dataQueue) send(s rpc.FrameStream, data []byte) error {
	if len(data) > smallPayload {
		select {
		case q <- struct{}{}:
			defer func() { <-q }()
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
	if err := s.Send(data); err != nil {
		return err
	}
	return s.Send(nil)
}

func receiveData(s rpc.FrameStream) ([]byte, error) {
	data, err := s.Recv()
	if err == nil {
		_, err = s.Recv()
	}
	return data, err
}

// broken describes the failure of a stream.
func broken(ctx context.Context, err error) error {
	if ended := chunk.Ended("block.relay", ctx); ended != nil {
		return ended
	}
	return errs.E("block.relay", errs.Unavailable, "no connection to the chunk servers: "+status.Convert(err).Message(), nil)
}
