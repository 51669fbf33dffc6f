package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

const (
	// shardPatience is how long a shard may take before the others are read instead.
	shardPatience = 500 * time.Millisecond
	// suspectTime is how long a server that failed or was slow is asked last.
	suspectTime = 5 * time.Second
)

// suspects are the servers that have recently failed to deliver a shard.
type suspects struct{ until sync.Map } // chunk.ServerID -> time.Time

func (s *suspects) add(id chunk.ServerID) { s.until.Store(id, time.Now().Add(suspectTime)) }

func (s *suspects) has(id chunk.ServerID) bool {
	until, ok := s.until.Load(id)
	return ok && time.Now().Before(until.(time.Time))
}

// ownGrant reaches shards. It names no group, so a missing shard is not looked up.
func (s *Server) ownGrant() chunk.Grant {
	g := chunk.Grant{Cluster: s.cfg.Cluster, Rights: chunk.RightRead | chunk.RightWrite | chunk.NoProvisional, Expires: s.cfg.Now().Add(10 * time.Minute).Unix()}
	g.Sign(s.cfg.Key)
	return g
}

// shardStore is another chunk server, or this one.
type shardStore interface {
	Put(ctx context.Context, g chunk.Grant, b chunk.Block) error
	Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error
}

// localShards treats provisional copies as a peer would.
type localShards struct{ s *Server }

func (l localShards) Put(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	return l.s.provisional.put(ctx, &g, b)
}

func (l localShards) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	found, err := l.s.reaches(ctx, &g, id, false)
	if err != nil {
		return err
	}
	return copies(l).read(ctx, &g, id, found, off, dst)
}

func (s *Server) shardStore(b *chunk.ColdBlock, i int) (shardStore, error) {
	switch server := b.Layout.Servers[i]; {
	case server == s.cfg.ID:
		return localShards{s}, nil
	case b.Addrs[i] == "":
		return nil, errs.E("chunk.shard", errs.NotExist, fmt.Sprintf("chunk server %d has been removed", server), nil)
	}
	return s.peer("chunk.shard", b.Addrs[i])
}

// shardLost reports whether an error is about the shard rather than its server.
func shardLost(err error) bool {
	return errs.Is(err, errs.NotExist) || errs.Is(err, errs.Corrupt) || errs.Is(err, errs.Invalid)
}

func (s *Server) readShard(ctx context.Context, b *chunk.ColdBlock, i, off int, dst []byte) error {
	store, err := s.shardStore(b, i)
	if err == nil {
		err = store.Read(ctx, s.ownGrant(), b.Layout.PieceID(b.ID, i), uint32(off), dst)
	}
	if err != nil && !shardLost(err) && !errs.Is(err, errs.Canceled) {
		s.suspects.add(b.Layout.Servers[i])
	}
	return err
}

// span is the part of a read that lies in one data shard.
type span struct {
	shard, off int
	dst        []byte
}

func spans(b *chunk.ColdBlock, off int, dst []byte) (list []span) {
	for size := b.Layout.Scheme.ShardSize(int(b.Len)); len(dst) > 0; {
		n := min(len(dst), size-off%size)
		list = append(list, span{off / size, off % size, dst[:n]})
		off, dst = off+n, dst[n:]
	}
	return list
}

// readDataShards reads a range without decoding, and reports whether that worked.
func (s *Server) readDataShards(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) bool {
	parts := spans(b, off, dst)
	for _, p := range parts {
		if s.suspects.has(b.Layout.Servers[p.shard]) {
			return false
		}
	}
	ctx, cancel := context.WithTimeout(ctx, shardPatience)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for _, p := range parts {
		g.Go(func() error { return s.readShard(ctx, b, p.shard, p.off, p.dst) })
	}
	return g.Wait() == nil
}

// reconstruct reads a range from any sufficient set of shards.
func (s *Server) reconstruct(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) error {
	parts := spans(b, off, dst)
	from, length := 0, b.Layout.Scheme.ShardSize(int(b.Len))
	if len(parts) == 1 {
		from, length = parts[0].off, len(dst)
	}
	shards, err := s.gather(ctx, b, from, length)
	if err == nil {
		err = b.Layout.Scheme.Recover(shards)
	}
	if err != nil {
		return err
	}
	for _, p := range parts {
		copy(p.dst, shards[p.shard][p.off-from:])
	}
	return nil
}

// gather reads a range of as many shards as decoding needs. It is errs.Corrupt if
// too many are lost, and errs.Unavailable if their servers may come back.
func (s *Server) gather(ctx context.Context, b *chunk.ColdBlock, off, length int) ([][]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	scheme := b.Layout.Scheme
	var waiting, last []int
	for i, server := range b.Layout.Servers {
		if s.suspects.has(server) {
			last = append(last, i)
		} else {
			waiting = append(waiting, i)
		}
	}
	waiting = append(waiting, last...)
	type answer struct {
		shard int
		data  []byte
		err   error
	}
	answers, inFlight := make(chan answer, len(waiting)), 0
	ask := func(n int) {
		for ; n > 0 && len(waiting) > 0; n-- {
			a := answer{shard: waiting[0], data: make([]byte, length)}
			waiting, inFlight = waiting[1:], inFlight+1
			go func() {
				a.err = s.readShard(ctx, b, a.shard, off, a.data)
				answers <- a
			}()
		}
	}
	ask(int(scheme.Data))
	shards, have, lost := make([][]byte, scheme.Shards()), 0, 0
	var failures []error
	for hedge := time.After(shardPatience); inFlight > 0; {
		select {
		case <-hedge:
			ask(len(waiting))
		case a := <-answers:
			inFlight--
			if a.err == nil {
				shards[a.shard], have = a.data, have+1
				if have == int(scheme.Data) {
					return shards, nil
				}
				continue
			}
			failures = append(failures, a.err)
			if shardLost(a.err) {
				lost++
			}
			ask(1)
		}
	}
	kind := errs.Unavailable
	if lost > int(scheme.Parity) {
		kind = errs.Corrupt
	}
	return nil, errs.E("chunk.get", kind, fmt.Sprintf("block %s: %d shards are readable, and %d are needed", b.ID, have, scheme.Data), errors.Join(failures...))
}

func shardBlock(b *chunk.ColdBlock, i int, data []byte) chunk.Block {
	return chunk.Block{ID: b.Layout.PieceID(b.ID, i), Owner: chunk.Owner{Group: b.Group}, Sums: chunk.Sums(data), Data: data}
}

// writeShards returns once every shard is durable.
func (s *Server) writeShards(ctx context.Context, b *chunk.ColdBlock, data []byte) error {
	shards, err := b.Layout.Scheme.Split(data)
	if err != nil {
		return err
	}
	var g errgroup.Group
	for i, shard := range shards {
		g.Go(func() error {
			store, err := s.shardStore(b, i)
			if err != nil {
				return err
			}
			return store.Put(ctx, s.ownGrant(), shardBlock(b, i, shard))
		})
	}
	return g.Wait()
}

// rebuildShard stores a shard here, for a repair or a move.
func (s *Server) rebuildShard(ctx context.Context, req *chunkrpc.ColdRequest) (wire.Message, error) {
	const op = "chunk.rebuild"
	release, err := s.admitCopy(ctx, op, &req.Grant, s.pulls)
	if err != nil {
		return nil, err
	}
	defer release()
	b, i := &req.Block, int(req.Shard)
	if i >= len(b.Addrs) {
		return nil, errs.E(op, errs.Invalid, fmt.Sprintf("block %s has no shard %d", b.ID, i), nil)
	}
	if err := s.fences.run(op, &req.Grant, func() error { return nil }); err != nil {
		return nil, err
	}
	var memory requestMemory
	defer memory.free()
	size := b.Layout.Scheme.ShardSize(int(b.Len))
	buf := memory.take(int(b.Len))
	shard := buf[:size]
	if !s.readDataShards(ctx, b, i*size, shard) { // which reads a parity shard just as well
		if err := s.reconstruct(ctx, b, 0, buf); err != nil {
			return nil, err
		}
		if err := verify(b, 0, buf); err != nil {
			return nil, err
		}
		shards, err := b.Layout.Scheme.Split(buf)
		if err != nil {
			return nil, err
		}
		shard = shards[i]
	}
	return &chunkrpc.Empty{}, s.provisional.put(ctx, &req.Grant, shardBlock(b, i, shard))
}
