package server

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// Any chunk server serves reads of any cold block, so clients need neither the
// layout nor credentials for S3.

// Locator asks a group's leader for the layout of a block. It returns nil if the
// block is not cold.
type Locator func(ctx context.Context, group uint32, id chunk.BlockID) (*chunk.ColdBlock, error)

const (
	locateTimeout   = 5 * time.Second
	coldReadTimeout = 20 * time.Second
	// layoutTTL is how long a layout is cached. An outdated one costs a second attempt.
	layoutTTL  = 10 * time.Second
	maxLayouts = 4096
)

type layoutKey struct {
	group uint32
	id    chunk.BlockID
}

// layouts caches the answers of the Locator, and forgets them all at once.
type layouts struct {
	mu    sync.Mutex
	byKey map[layoutKey]*chunk.ColdBlock
	since time.Time
}

func (l *layouts) get(key layoutKey) *chunk.ColdBlock {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.since) > layoutTTL {
		return nil
	}
	return l.byKey[key]
}

func (l *layouts) put(key layoutKey, b *chunk.ColdBlock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.since) > layoutTTL || len(l.byKey) >= maxLayouts {
		l.byKey, l.since = map[layoutKey]*chunk.ColdBlock{}, time.Now()
	}
	l.byKey[key] = b
}

// orCold follows a local read that ended with local. If the block is cold, it calls
// read instead, and again if that fails and the layout has changed.
func (s *Server) orCold(ctx context.Context, g *chunk.Grant, id chunk.BlockID, local error, read func(context.Context, *chunk.ColdBlock) error) error {
	if s.cfg.Locate == nil || g.Owner.Group == 0 || !errs.Is(local, errs.NotExist) && !errs.Is(local, errs.Corrupt) {
		return local
	}
	ctx, cancel := context.WithTimeout(ctx, coldReadTimeout)
	defer cancel()
	key := layoutKey{g.Owner.Group, id}
	var failure error
	for b := s.layouts.get(key); ; {
		if b != nil {
			if failure = read(ctx, b); failure == nil || errors.Is(failure, errStalled) {
				return failure
			}
		}
		locating, cancel := context.WithTimeout(ctx, locateTimeout)
		current, err := s.cfg.Locate(locating, key.group, id)
		cancel()
		switch {
		case err != nil:
			return errs.E("chunk.get", errs.Unavailable, fmt.Sprintf("cannot look up block %s, which is not readable here", id), err)
		case current == nil:
			return local
		case reflect.DeepEqual(current, b):
			return failureFor(g, failure)
		}
		b = current
		s.layouts.put(key, b)
	}
}

// readCold reads a range of a cold block and verifies it.
func (s *Server) readCold(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) (err error) {
	if b.Layout.Source != nil {
		return s.stalls.run(b.Service.Endpoint, b.Layout.Source.Location, func() error { return s.readSource(ctx, b, off, dst) })
	}
	from := off / chunk.SumStride * chunk.SumStride
	to := min(chunk.Strides(uint32(off+len(dst)))*chunk.SumStride, int(b.Len))
	data := dst
	if to-from != len(dst) {
		var aligned requestMemory
		defer aligned.free()
		data = aligned.take(to - from)
	}
	if b.Layout.InS3() {
		err = s.stalls.run("", b.Layout.Bucket, func() error { return s.readObject(ctx, b, from, data) })
	} else {
		if !s.readDataShards(ctx, b, from, data) {
			err = s.reconstruct(ctx, b, from, data)
		}
		if err == nil {
			err = verify(b, from, data)
		}
	}
	if err == nil && len(data) != len(dst) {
		copy(dst, data[off-from:])
	}
	return err
}

// verify checks whole strides of a block.
func verify(b *chunk.ColdBlock, from int, data []byte) error {
	sums := b.Layout.Sums
	if len(sums) != chunk.Strides(b.Len) || chunk.BadStride(data, sums[from/chunk.SumStride:][:chunk.Strides(uint32(len(data)))]) >= 0 {
		return errs.E("chunk.get", errs.Corrupt, fmt.Sprintf("cold block %s fails its checksums", b.ID), nil)
	}
	return nil
}

// readWhole reads a block from the store or, if it is cold, from its pieces.
func (s *Server) readWhole(ctx context.Context, g *chunk.Grant, id chunk.BlockID, to *requestMemory) (owner chunk.Owner, data []byte, err error) {
	info, err := s.reaches(ctx, g, id, false)
	if err == nil && info == nil {
		err = absent(id)
	}
	if err == nil {
		owner, data = info.Owner, to.take(int(info.Len))
		err = s.store.Read(ctx, *g, id, 0, data)
	}
	err = s.orCold(ctx, g, id, err, func(ctx context.Context, b *chunk.ColdBlock) error {
		to.free()
		owner, data = b.Layout.Owner, to.take(int(b.Len))
		return s.readCold(ctx, b, 0, data)
	})
	return owner, data, err
}

// admitCopy checks the grant of a call that copies a block, and waits for memory.
func (s *Server) admitCopy(ctx context.Context, op string, g *chunk.Grant, tokens chan struct{}) (release func(), err error) {
	if err := s.allowServer(op, g, chunk.RightWrite); err != nil {
		return nil, err
	}
	select {
	case tokens <- struct{}{}:
		return func() { <-tokens }, nil
	case <-ctx.Done():
		return nil, chunk.Ended(op, ctx)
	}
}

// convert stores the pieces of a block. It leaves the block as it is.
func (s *Server) convert(ctx context.Context, req *chunkrpc.ColdRequest) (wire.Message, error) {
	const op = "chunk.convert"
	release, err := s.admitCopy(ctx, op, &req.Grant, s.conversions)
	if err != nil {
		return nil, err
	}
	defer release()
	var memory requestMemory
	defer memory.free()
	b := &req.Block
	owner, data, err := s.readWhole(ctx, &req.Grant, b.ID, &memory)
	switch {
	case err != nil:
	case len(data) != int(b.Len):
		err = errs.E(op, errs.Corrupt, fmt.Sprintf("block %s has %d bytes, not %d", b.ID, len(data), b.Len), nil)
	case b.Layout.InS3():
		err = s.writeObject(ctx, b, data)
	default:
		err = s.writeShards(ctx, b, data)
	}
	if err != nil {
		return nil, err
	}
	if b.Layout.Encryption != nil {
		b.Layout.Owner, b.Layout.Sums = owner, chunk.Sums(data)
		return &b.Layout, nil
	}
	return &chunkrpc.FetchReply{Owner: owner, Sums: chunk.Sums(data)}, nil
}
