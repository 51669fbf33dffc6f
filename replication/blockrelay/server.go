package blockrelay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/pacedconn"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
	"agentdrive/replication/blockio"
	"agentdrive/replication/members"
)

const (
	serverPatience = 30 * time.Second
	// serverMemory bounds the data of all clients.
	serverMemory = 512 << 20
	// callTime bounds how long a call holds memory; it lets a block cross a link of 60 kbit/s. messageTime bounds the wait for a request or a grant.
	callTime, messageTime = 10 * time.Minute, time.Minute
	// readMemory bounds the reads of one client, and again its cold reads, which may wait for a bucket.
	readMemory = 32 << 20
	// A write asks for a new grant if its own expires within grantMargin.
	grantMargin = 5 * time.Second
	// maxStrangers bounds the members outside the cluster map that one connection may name. Old blocks can have a few.
	maxStrangers = 256
)

// ServerConfig describes a Server. All fields are required.
type ServerConfig struct {
	Self chunk.ServerID
	Key  *trust.Key         // only checks grants
	Dial chunkclient.Dialer // to chunk servers, without the cluster key
	// Addresses returns the chunk servers of the cluster map. It tries to get at least that version.
	Addresses func(ctx context.Context, mapVersion uint64) (map[chunk.ServerID]string, uint64)
	Log       *slog.Logger
}

// Server reads and writes blocks for clients.
type Server struct {
	cfg    ServerConfig
	grpc   *grpc.Server
	budget *semaphore.Weighted // serverMemory
	calls  sync.WaitGroup
}

// NewServer returns a server that waits for Serve.
func NewServer(cfg ServerConfig) *Server {
	s := &Server{cfg: cfg, budget: semaphore.NewWeighted(serverMemory), grpc: grpc.NewServer(append(rpc.ServerOptions(), grpc.Creds(insecure.NewCredentials()), grpc.WaitForHandlers(true),
		grpc.MaxConcurrentStreams(maxCalls), grpc.InitialWindowSize(streamWindow), grpc.KeepaliveParams(keepalive.ServerParameters{Time: noPings}))...)}
	rpc.RegisterFrames(s.grpc, rpc.ErrorCodec{}, func(stream rpc.FrameStream) error {
		from, _ := peer.FromContext(stream.Context())
		// gRPC interrupts a send or receive only when the handler returns, so the call has a goroutine of its own.
		ended := make(chan error, 1)
		call := timedStream{stream, time.NewTimer(callTime), time.Now().Add(callTime)}
		defer call.timer.Stop()
		s.calls.Go(func() { ended <- from.Addr.(callerAddr).caller.serve(call) })
		select {
		case err := <-ended:
			return err
		case <-call.timer.C:
			return errors.New("the call has taken too long")
		}
	})
	return s
}

// timedStream is the stream of a call, which ends when the timer fires.
type timedStream struct {
	rpc.FrameStream
	timer    *time.Timer
	deadline time.Time
}

// receive waits only for messageTime.
func (s timedStream) receive(m wire.Message) error {
	s.timer.Reset(min(messageTime, time.Until(s.deadline)))
	defer func() { s.timer.Reset(time.Until(s.deadline)) }()
	return receive(s, m)
}

// Serve takes the connections of rpc.Mux.Relay until Close.
func (s *Server) Serve(l net.Listener) error { return rpc.Serve(s.grpc, listener{l, s}) }

// Close ends all calls.
func (s *Server) Close() {
	s.grpc.Stop()
	s.calls.Wait()
}

type listener struct {
	net.Listener
	server *Server
}

func (l listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	_, _ = io.WriteString(conn, rpc.RelayStart) // it fits the socket's buffer, and the next write fails too
	return newCaller(l.server, conn)
}

// caller is the connection of one client. It has its own view of the members, because a member may refuse only this client.
type caller struct {
	net.Conn
	cfg     *ServerConfig
	servers *members.Registry
	writer  *blockio.Writer
	readers *blockio.Readers
	memory  map[bool]*semaphore.Weighted // of reads, by request.cold
	writing *semaphore.Weighted          // writeMemory
	server  *Server
	closing sync.Once
	queue   dataQueue

	mu         sync.Mutex // guards the fields below; held while the map is fetched
	mapVersion uint64
	addresses  map[chunk.ServerID]string
	strangers  map[chunk.ServerID]bool
}

// callerAddr takes a caller through gRPC to its streams.
type callerAddr struct {
	net.Addr
	caller *caller
}

func newCaller(server *Server, conn net.Conn) (*caller, error) {
	cfg := &server.cfg
	c := &caller{
		Conn: pacedconn.New(conn, serverPatience), cfg: cfg, servers: members.New(cfg.Dial), queue: make(dataQueue, 1), strangers: map[chunk.ServerID]bool{},
		memory:  map[bool]*semaphore.Weighted{false: semaphore.NewWeighted(readMemory), true: semaphore.NewWeighted(readMemory)},
		writing: semaphore.NewWeighted(writeMemory), server: server,
	}
	var err error
	if c.writer, err = blockio.NewWriter(blockio.WriterConfig{Stores: c.servers}); err == nil {
		c.readers, err = blockio.NewReaders(c.servers, c.servers.Cold(), cfg.Self, cfg.Log)
	}
	return c, err
}

func (c *caller) RemoteAddr() net.Addr { return callerAddr{c.Conn.RemoteAddr(), c} }

// Close does not wait for the writer: a write may be waiting for a grant, and gRPC ends its stream only after Close has returned.
func (c *caller) Close() error {
	c.closing.Do(func() {
		c.server.calls.Go(func() { _ = errors.Join(c.writer.Close(), c.servers.Close()) }) // they fail only to close a client
	})
	return c.Conn.Close()
}

// serve returns an error only if the stream is broken.
func (c *caller) serve(s timedStream) error {
	var req request
	if err := s.receive(&req); err != nil {
		return err
	}
	if err := req.grant.CheckSigned("block.relay", c.cfg.Key); err != nil { // the members check the rest
		return send(s, failure(err))
	}
	c.learnMap(s.Context(), req.mapVersion)
	if !c.admits(req.members) {
		return send(s, failure(errs.E("block.relay", errs.Unavailable, "too many members are not in the cluster map", nil)))
	}
	if req.isWrite {
		return c.write(s, &req)
	}
	return c.read(s, &req)
}

// admits bounds the time and memory that a client's lists of members cost.
func (c *caller) admits(ids []chunk.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(ids) > len(c.addresses)+maxStrangers {
		return false
	}
	for _, id := range ids {
		if c.addresses[id] == "" && !c.strangers[id] {
			if len(c.strangers) == maxStrangers {
				return false
			}
			c.strangers[id] = true
		}
	}
	return true
}

func failure(err error) *reply {
	switch {
	case errors.Is(err, blockio.ErrLikelyDeleted):
		return &reply{kind: replyLikelyDeleted}
	case errors.Is(err, blockio.ErrLimited):
		return &reply{kind: replyLimited}
	}
	return &reply{kind: replyFailed, err: rpcerr.NewRecord(err)}
}

func (c *caller) learnMap(ctx context.Context, version uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if version > c.mapVersion {
		c.addresses, c.mapVersion = c.cfg.Addresses(ctx, version)
		_ = c.servers.Set(c.addresses) // it fails only to close a client
	}
}

func (c *caller) read(s rpc.FrameStream, req *request) error {
	if err := chunk.CheckRange("block.relay", req.id, 0, req.length, chunk.MaxBlock); err != nil {
		return send(s, failure(err))
	}
	for _, memory := range []*semaphore.Weighted{c.memory[req.cold], c.server.budget} {
		if err := memory.Acquire(s.Context(), int64(req.length)); err != nil {
			return err
		}
		defer memory.Release(int64(req.length))
	}
	data := make([]byte, req.length)
	if err := c.readers.Choose(req.cold, req.maybeDeleted)(s.Context(), req.grant, req.members, req.id, req.off, data); err != nil {
		return send(s, failure(err))
	}
	if err := send(s, &reply{kind: replyDone}); err != nil {
		return err
	}
	return c.queue.send(s, data)
}

var errNoMemory error = errs.E("block.relay", errs.Unavailable, "the chunk server holds too many blocks of clients", nil)

// write does not wait for memory, because gRPC would buffer the block meanwhile. The client repeats a refused write.
func (c *caller) write(s timedStream, req *request) error {
	size := memoryFor(req.sums)
	if !c.writing.TryAcquire(size) {
		return send(s, failure(errNoMemory))
	}
	endWriting := sync.OnceFunc(func() { c.writing.Release(size) })
	defer endWriting()
	if !c.server.budget.TryAcquire(size) {
		return send(s, failure(errNoMemory))
	}
	defer c.server.budget.Release(size)
	data, err := receiveData(s)
	if err != nil {
		return err
	}
	stale := false // a member may have refused the grant by a clock that is ahead
	grants := func(context.Context) (_ chunk.Grant, err error) {
		if stale || req.grant.Expires != 0 && time.Until(time.Unix(req.grant.Expires, 0)) < grantMargin {
			c.learnMap(s.Context(), req.mapVersion)
			stale, err = false, errors.Join(send(s, &reply{kind: replyNeedGrant}), s.receive(&req.grant))
		}
		return req.grant, err
	}
	late := make(chan blockio.Late, len(req.members))
	ack, err := c.writer.PutReporting(s.Context(), grants, blockio.Placement{PG: req.pg, Members: req.members, Quorum: int(req.copies)},
		chunk.Block{ID: req.id, Owner: req.owner, Sums: req.sums, Data: data, Reserve: req.reserve}, blockio.Reports{
			OnLate: func(l blockio.Late) { late <- l },
			OnWaiting: func(w blockio.Waiting) {
				stale = true
				_ = send(s, &reply{kind: replyWaiting, durable: uint32(w.Durable), err: rpcerr.NewRecord(w.Err)}) // a broken stream ends the context
			},
		})
	endWriting() // a member that hangs must not hold up the client's next blocks
	if err != nil {
		return send(s, failure(err))
	}
	err = send(s, &reply{kind: replyDone, acked: ack.Acked, pending: ack.Pending, failed: ack.Failed})
	for i := 0; i < len(ack.Pending) && err == nil; i++ {
		l := <-late
		err = send(s, &reply{kind: replyLate, member: l.Member, err: rpcerr.NewRecord(l.Err)})
	}
	return err
}
