package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/internal/errs"
	"agentdrive/internal/iobuf"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

// Times after which a data connection is closed: without a request, and while
// its peer takes no more of a reply.
const (
	idleTime  = 2 * time.Minute
	writeTime = time.Minute
)

// ServeData serves data connections, which rpc.Mux.Data gives, until lis or the
// server is closed.
func (s *Server) ServeData(lis net.Listener) error {
	for {
		conn, err := lis.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return errs.E("chunkserver.accept", errs.Other, lis.Addr().String(), err)
		}
		s.conns.serve(dataconn.New(conn, chunkrpc.ReadBuffer), &s.talks, s.talk)
	}
}

// talk answers the requests of a connection until it ends, or one is malformed.
func (s *Server) talk(c *dataconn.Conn) {
	for shortCalls := 0; !c.Detached() || s.conns.releaseIdleThread(c) == nil; {
		size, err := s.answer(c)
		if err != nil {
			return
		}
		shortCalls++
		if size > chunkrpc.ShortData {
			shortCalls = 0
		} else if shortCalls%busyCalls == 0 {
			s.conns.dedicateThread(c)
		}
	}
}

// answer takes one request and writes its reply. It returns the size of their data. An error
// is that of the connection, which is of no more use.
func (s *Server) answer(conn *dataconn.Conn) (size int, _ error) {
	if err := conn.SetReadDeadline(time.Now().Add(idleTime)); err != nil {
		return 0, err
	}
	kind, head, n, err := chunkrpc.ReadFrame(conn.In)
	if err != nil {
		return 0, err
	}
	var memory requestMemory
	defer memory.free()
	var reply wire.Message
	var payload []byte
	switch kind {
	case chunkrpc.Put, chunkrpc.PutReserve, chunkrpc.Append:
		var req chunkrpc.PutRequest
		if err = chunkrpc.Decode(head, &req); err == nil {
			err = s.allow("chunk.put", &req.Grant, chunk.RightWrite)
		}
		if err != nil { // without a grant, a client gets no memory
			if _, err := conn.In.Discard(n); err != nil {
				return 0, err
			}
			break
		}
		if n > chunkrpc.ShortData {
			if err := s.reserve(n); err != nil {
				return 0, err
			}
			defer s.receiving.Release(int64(n))
		}
		block := memory.take(n)
		if _, err := io.ReadFull(conn.In, block); err != nil {
			return 0, err
		}
		reply, err = s.put(s.ctx, &req, block, kind)
	case chunkrpc.Get:
		return s.answerGets(conn, head)
	case chunkrpc.Fetch:
		reply, payload, err = s.fetch(s.ctx, head, &memory)
	default:
		return 0, errs.E("chunk.frame", errs.Corrupt, fmt.Sprintf("request of kind %d", kind), nil)
	}
	return n + len(payload), send(conn, appendReply(nil, reply, payload, err))
}

// receiveMemory bounds the large blocks that all connections are receiving or storing.
const receiveMemory = 1 << 30

// reserve takes n bytes of receiveMemory. While it waits, the block stays with its sender.
func (s *Server) reserve(n int) error {
	if s.receiving.TryAcquire(int64(n)) {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, idleTime)
	defer cancel()
	return s.receiving.Acquire(ctx, int64(n))
}

func appendReply(out net.Buffers, reply wire.Message, payload []byte, err error) net.Buffers {
	if err != nil {
		return chunkrpc.AppendFrame(out, chunkrpc.Failed, chunkrpc.Encode(new(rpcerr.NewRecord(err))), nil)
	}
	return chunkrpc.AppendFrame(out, chunkrpc.Done, chunkrpc.Encode(reply), payload)
}

func send(conn *dataconn.Conn, frames net.Buffers) error {
	if err := conn.SetWriteDeadline(time.Now().Add(writeTime)); err != nil {
		return err
	}
	return conn.WriteBuffers(frames)
}

// requestMemory holds the buffer of one request.
type requestMemory struct{ buffer *iobuf.Buffer }

// take returns n bytes. They hold anything: what is not written must not be sent.
func (r *requestMemory) take(n int) []byte {
	r.buffer = iobuf.Get(n)
	return r.buffer.Bytes
}

func (r *requestMemory) free() {
	r.buffer.Free()
	r.buffer = nil
}

func (s *Server) put(ctx context.Context, req *chunkrpc.PutRequest, payload []byte, kind chunkrpc.Kind) (wire.Message, error) {
	const op = "chunk.put"
	if err := req.Grant.Check(op, s.cfg.Cluster, chunk.RightWrite, s.cfg.Now()); err != nil { // it may have expired while the block arrived
		return nil, err
	}
	if err := s.adoptions.checkOwner(ctx, op, &req.Grant, req.Owner); err != nil {
		return nil, err
	}
	if req.ID.IsAlias() {
		return nil, errs.E(op, errs.Invalid, fmt.Sprintf("id %s is reserved for a slice of a block", req.ID), nil)
	}
	b := chunk.Block{ID: req.ID, Owner: req.Owner, Sums: req.Sums, Data: payload, Reserve: kind == chunkrpc.PutReserve}
	if err := req.Grant.CheckID(op, &b); err != nil {
		return nil, err
	}
	var err error // the store checks the block
	if kind == chunkrpc.Append {
		s.tenants.markActive(req.Grant.Owner) // a flush must not wait for the volume's large writes
		err = s.appendRecord(ctx, req.Grant, b)
	} else {
		err = s.uploads.put(ctx, op, &req.Grant, b)
	}
	if err != nil {
		return nil, err
	}
	s.cfg.Transferred(req.Grant.Owner.Drive, "write", len(payload))
	return &chunkrpc.Empty{}, nil
}

func (s *Server) fetch(ctx context.Context, head []byte, to *requestMemory) (wire.Message, []byte, error) {
	const op = "chunk.fetch"
	var req chunkrpc.FetchRequest
	if err := chunkrpc.Decode(head, &req); err != nil {
		return nil, nil, err
	}
	if err := s.allowServer(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, nil, err
	}
	owner, data, err := s.readWhole(ctx, &req.Grant, req.ID, to)
	if err != nil {
		return nil, nil, err
	}
	return &chunkrpc.FetchReply{Owner: owner, Sums: chunk.Sums(data)}, data, nil
}
