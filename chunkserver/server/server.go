// Package server puts a chunk.Store on the network: gRPC service
// agentdrive.chunk.v1.Chunk and data connections (see package chunkrpc).
//
// It trusts nobody: before the store is asked, each request's header must
// decode, counts and sizes must be within bounds, data must match its
// checksums, and the grant must be signed in this cluster, unexpired, and reach
// the block (grants.go).
//
// This package is not a supported API.
package server

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/s3"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
)

// Config describes a server. Cluster and Key are required.
type Config struct {
	Cluster   [16]byte
	Key       *trust.Key         // the cluster's: checks grants
	Dial      chunkclient.Dialer // to other chunk servers; nil refuses Pull
	PullBytes int64              // memory for blocks being pulled, by all callers, and again for those being converted; default 64 MiB
	Now       func() time.Time   // for the expiry of grants; default time.Now

	ID      chunk.ServerID // of this server; 0 reaches its own shards over the network
	Locate  Locator        // nil: cold blocks are not served
	Objects ObjectStore    // default: S3, as the environment describes it
	Sources SourceReader   // default: S3, at the service of each drive
	// SourceRefused is called when a user's bucket has refused a read, with the service's error code. It may be nil.
	SourceRefused func(location, code string)

	// Listed asks the group that has a drive whether it lists this server's copy of a block. Without it,
	// chunk.Provisional is ignored.
	Listed func(ctx context.Context, group uint32, drive uint64, id chunk.BlockID) (bool, error)
	// Residence asks a group's leader which groups had a drive before, and whether another has it now.
	// Without it, drives cannot move.
	Residence func(ctx context.Context, group uint32, drive uint64) (earlier []uint32, away bool, err error)
	// Joined reports whether the server has registered with its cluster. Until then, Listed and Residence may fail. nil: it has.
	Joined func() bool

	Dir     string       // keeps the server's cluster incarnation; "": it is kept in memory
	Version string       // of the program
	Log     *slog.Logger // default slog.Default()

	// Transferred is called after each successful "read" or "write" of block data, with
	// the drive of the caller's grant. It may be nil.
	Transferred func(drive uint64, op string, bytes int)
}

// Server serves one store.
type Server struct {
	store       chunk.Store
	cfg         Config
	pulls       chan struct{}       // one token for each block in memory
	conversions chan struct{}       // likewise; separate from repairs, because a conversion may wait for a bucket
	receiving   *semaphore.Weighted // receiveMemory
	fences      fences
	witness     *witness
	tenants     tenants
	rosters     rosters
	uploads     *uploads

	provisional provisional
	adoptions   adoptions
	logLocks    logLocks
	layouts     layouts
	suspects    suspects
	stalls      stalls
	failedReads failedReads
	sources     sync.Map // of *bucket.Reader, by sourceKey

	ctx   context.Context // of calls on data connections; ends with the server
	stop  context.CancelFunc
	talks sync.WaitGroup // data connections and savePositions
	conns connSet

	mu     sync.Mutex // guards the fields below; leaf
	peers  map[string]*chunkclient.Client
	closed bool
}

// New makes a server. The store stays the caller's.
func New(store chunk.Store, cfg Config) (*Server, error) {
	if cfg.PullBytes == 0 {
		cfg.PullBytes = 64 << 20
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Transferred == nil {
		cfg.Transferred = func(uint64, string, int) {}
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.SourceRefused == nil {
		cfg.SourceRefused = func(string, string) {}
	}
	if cfg.Objects == nil {
		cfg.Objects = &s3.Objects{Log: cfg.Log}
	}
	if store == nil || cfg.Cluster == [16]byte{} || cfg.Key == nil || cfg.PullBytes < chunk.MaxBlock {
		return nil, errs.E("chunkserver.new", errs.Invalid, "no store, no cluster, no key, or less pull memory than a block", nil)
	}
	witness, err := loadWitness(cfg.Dir)
	if err != nil {
		return nil, err
	}
	s := &Server{store: store, cfg: cfg, witness: witness, pulls: make(chan struct{}, cfg.PullBytes/chunk.MaxBlock),
		peers: map[string]*chunkclient.Client{}, conns: connSet{open: map[*dataconn.Conn]bool{}}}
	s.uploads, s.provisional.s, s.adoptions.cfg = newUploads(s), s, &s.cfg
	s.conversions, s.receiving = make(chan struct{}, cap(s.pulls)), semaphore.NewWeighted(receiveMemory)
	s.fences.latest = map[uint32]chunk.FencingToken{}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.talks.Go(s.savePositions)
	return s, nil
}

// Register adds the service to a gRPC server made with rpc.ServerOptions. The
// calls that carry block data need ServeData.
func (s *Server) Register(r grpc.ServiceRegistrar) {
	rpc.RegisterUnary(r, rpc.ErrorCodec{ToWire: rpcerr.ToStatus}, chunkrpc.Service, map[string]rpc.UnaryHandler{
		chunkrpc.Has: method(s.has), chunkrpc.Delete: method(s.delete), chunkrpc.List: method(s.list), chunkrpc.Traffic: method(s.traffic),
		chunkrpc.SetRoster: method(s.setRoster), chunkrpc.Digests: method(copies{s}.digests),
		chunkrpc.Uploads: method(s.uploads.exchange), chunkrpc.Adopts: method(s.adoptions.supported),
		chunkrpc.Status: method(s.status), chunkrpc.Pull: method(s.pull), chunkrpc.Health: method(s.health),
		chunkrpc.Convert: method(s.convert), chunkrpc.RebuildShard: method(s.rebuildShard), chunkrpc.Decrypts: method(s.decrypts),
		chunkrpc.CheckBucket: method(s.checkBucket), chunkrpc.PrepareBucket: method(s.prepareBucket),
		chunkrpc.DeleteObjects: method(s.deleteObjects), chunkrpc.ListObjects: method(s.listObjects), chunkrpc.CheckSource: method(s.checkSource),
		chunkrpc.CheckService: method(s.checkService), chunkrpc.Saved: method(s.saved), chunkrpc.Joined: method(s.joined),
		chunkrpc.Slices: method(s.slices), chunkrpc.Report: method(s.report), chunkrpc.Owners: method(s.owners),
	})
}

// Close ends the data connections, and those to other servers. Stop the gRPC
// server first.
func (s *Server) Close() error {
	s.stop()
	s.mu.Lock()
	s.closed = true
	var all []error
	for addr, c := range s.peers {
		all = append(all, c.Close())
		delete(s.peers, addr)
	}
	s.mu.Unlock()
	s.conns.close()
	s.talks.Wait()
	return errors.Join(all...)
}

// header is a pointer to a request header type.
type header[T any] interface {
	*T
	wire.Message
}

// method wraps a handler.
func method[T any, P header[T]](h func(ctx context.Context, req P) (wire.Message, error)) rpc.UnaryHandler {
	return func(ctx context.Context, req []byte) ([]byte, error) {
		p := P(new(T))
		if err := chunkrpc.Decode(req, p); err != nil {
			return nil, err
		}
		reply, err := h(ctx, p)
		if err != nil {
			return nil, err
		}
		return chunkrpc.Encode(reply), nil
	}
}

// before is the id just below id, so that a list after it begins with id. Id
// zero names no block and is its own predecessor.
func before(id chunk.BlockID) chunk.BlockID {
	if id == (chunk.BlockID{}) {
		return id
	}
	for i := len(id) - 1; ; i-- {
		id[i]--
		if id[i] != 0xff {
			return id
		}
	}
}

func (s *Server) has(ctx context.Context, req *chunkrpc.HasRequest) (wire.Message, error) {
	const op = "chunk.has"
	if err := s.allowServer(op, &req.Grant, chunk.RightRead|chunk.RightWrite); err != nil {
		return nil, err
	}
	if err := chunk.CheckCount(op, len(req.IDs)); err != nil {
		return nil, err
	}
	has, err := copies{s}.hasOwn(ctx, &req.Grant, req.IDs)
	if err != nil {
		return nil, err
	}
	return &chunkrpc.HasReply{Has: has}, nil
}

func (s *Server) delete(ctx context.Context, req *chunkrpc.DeleteRequest) (wire.Message, error) {
	const op = "chunk.delete"
	if err := s.allowServer(op, &req.Grant, chunk.RightDelete); err != nil {
		return nil, err
	}
	if err := chunk.CheckCount(op, len(req.IDs)); err != nil {
		return nil, err
	}
	remove := func() error { return copies{s}.deleteOwn(ctx, &req.Grant, req.IDs) }
	if err := s.fences.run(op, &req.Grant, remove); err != nil {
		return nil, err
	}
	return &chunkrpc.Empty{}, nil
}

func (s *Server) list(ctx context.Context, req *chunkrpc.ListRequest) (wire.Message, error) {
	const op = "chunk.list"
	if err := s.allowServer(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	limit := int(max(-1, min(req.Limit, chunk.MaxPerCall+1)))
	if err := chunk.CheckLimit(op, limit); err != nil {
		return nil, err
	}
	var owner *chunk.Owner
	if req.Owned {
		owner = &req.Owner
	}
	infos, err := s.provisional.list(ctx, &req.Grant, owner, req.After, limit)
	if err != nil {
		return nil, err
	}
	return &chunkrpc.ListReply{Infos: infos}, nil
}

func (s *Server) status(ctx context.Context, _ *chunkrpc.Empty) (wire.Message, error) {
	st, err := s.store.Status(ctx)
	if err != nil {
		return nil, err
	}
	return &chunkrpc.StatusReply{Status: st}, nil
}

func (s *Server) saved(ctx context.Context, _ *chunkrpc.Empty) (wire.Message, error) {
	st, err := s.store.Status(ctx)
	return &chunkrpc.SavedReply{Bytes: st.Saved}, err
}

func (s *Server) joined(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	return &chunkrpc.JoinedReply{Joined: s.cfg.Joined == nil || s.cfg.Joined()}, nil
}

func (s *Server) health(ctx context.Context, req *chunkrpc.HealthRequest) (wire.Message, error) {
	const op = "chunk.health"
	if err := s.allowServer(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	store, ok := s.store.(chunk.HealthReporter)
	if !ok {
		return nil, errs.E(op, errs.Unsupported, "this store does not report its health", nil)
	}
	h, err := store.Health(ctx, req.Grant)
	return &chunkrpc.HealthReply{Health: h}, err
}
