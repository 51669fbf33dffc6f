package server

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/internal/errs"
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
		block := memory.take(n)
		if _, err := io.ReadFull(conn.In, block); err != nil {
			return 0, err
		}
		reply, err = s.put(s.ctx, head, block, kind)
	case chunkrpc.Get:
		reply, payload, err = s.get(s.ctx, head, &memory)
	case chunkrpc.Fetch:
		reply, payload, err = s.fetch(s.ctx, head, &memory)
	default:
		return 0, errs.E("chunk.frame", errs.Corrupt, fmt.Sprintf("request of kind %d", kind), nil)
	}
	if derr := conn.SetWriteDeadline(time.Now().Add(writeTime)); derr != nil {
		return 0, derr
	}
	if err != nil {
		r := rpcerr.NewRecord(err)
		return n, chunkrpc.WriteFrame(conn, "", chunkrpc.Failed, chunkrpc.Encode(&r), nil)
	}
	return n + len(payload), chunkrpc.WriteFrame(conn, "", chunkrpc.Done, chunkrpc.Encode(reply), payload)
}

// rooms are buffers of block data, by size: allocating them for each request
// would clear them, and keep the garbage collector busy.
var rooms = [...]struct {
	size int
	pool sync.Pool // of *[]byte
}{{size: 256 << 10}, {size: 1 << 20}, {size: chunk.MaxBlock}}

// requestMemory holds the buffer of one request.
type requestMemory struct {
	pool *sync.Pool
	buf  *[]byte
}

// take returns n bytes, at most chunk.MaxBlock. They hold anything: what is not
// written must not be sent.
func (r *requestMemory) take(n int) []byte {
	for i := range rooms {
		if c := &rooms[i]; n <= c.size {
			r.pool = &c.pool
			if r.buf, _ = c.pool.Get().(*[]byte); r.buf == nil {
				b := make([]byte, c.size)
				r.buf = &b
			}
			return (*r.buf)[:n:n]
		}
	}
	panic(fmt.Sprintf("chunkserver: room for %d bytes", n))
}

func (r *requestMemory) free() {
	if r.buf != nil {
		r.pool.Put(r.buf)
		r.buf = nil
	}
}

func (s *Server) put(ctx context.Context, head, payload []byte, kind chunkrpc.Kind) (wire.Message, error) {
	const op = "chunk.put"
	var req chunkrpc.PutRequest
	if err := chunkrpc.Decode(head, &req); err != nil {
		return nil, err
	}
	if err := s.allow(op, &req.Grant, chunk.RightWrite); err != nil {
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

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (s *Server) get(ctx context.Context, head []byte, to *requestMemory) (wire.Message, []byte, error) {
	const op = "chunk.get"
	var req chunkrpc.GetRequest
	if err := chunkrpc.Decode(head, &req); err != nil {
		return nil, nil, err
	}
	if err := s.allow(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, nil, err
	}
	if err := s.rosters.allow(op, &req.Grant); err != nil {
		return nil, nil, err
	}
	if err := chunk.CheckRange(op, req.ID, req.Off, req.Length, chunk.MaxBlock); err != nil {
		return nil, nil, err
	}
	if err := s.tenants.allowRead(req.Grant.Owner, req.Length); err != nil {
		return nil, nil, err
	}
	data := to.take(int(req.Length))
	if err := s.read(ctx, &req, data); err != nil {
		return nil, nil, err
	}
	s.cfg.Transferred(req.Grant.Owner.Drive, "read", len(data))
	return &chunkrpc.GetReply{Sum: crc32.Checksum(data, castagnoli)}, data, nil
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
