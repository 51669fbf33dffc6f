package server

import (
	"context"
	"errors"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

// pullAtOnce is how many blocks one Pull call fetches at a time.
const pullAtOnce = 4

// pull fetches blocks from another server and stores them. Each block has its
// own outcome.
func (s *Server) pull(ctx context.Context, req *chunkrpc.PullRequest) (wire.Message, error) {
	const op = "chunk.pull"
	for _, right := range []uint8{chunk.RightRead, chunk.RightWrite} {
		if err := s.allowServer(op, &req.Grant, right); err != nil {
			return nil, err
		}
	}
	if err := chunk.CheckCount(op, len(req.IDs)); err != nil {
		return nil, err
	}
	if err := s.fences.run(op, &req.Grant, func() error { return nil }); err != nil {
		return nil, err
	}
	peer, err := s.peer(op, req.From)
	if err != nil {
		return nil, err
	}
	results := make([]rpcerr.Record, len(req.IDs))
	next := make(chan int)
	var wg sync.WaitGroup
	for range min(pullAtOnce, len(req.IDs)) {
		wg.Go(func() {
			for i := range next {
				results[i] = rpcerr.NewRecord(s.pullOne(ctx, &req.Grant, peer, req.IDs[i]))
			}
		})
	}
	for i := range req.IDs {
		next <- i
	}
	close(next)
	wg.Wait()
	return &chunkrpc.PullReply{Results: results}, nil
}

// pullOne brings one block here unless it is here and intact. The store itself
// replaces a damaged copy.
func (s *Server) pullOne(ctx context.Context, g *chunk.Grant, peer *chunkclient.Client, id chunk.BlockID) error {
	const op = "chunk.pull"
	select {
	case s.pulls <- struct{}{}:
		defer func() { <-s.pulls }()
	case <-ctx.Done():
		return chunk.Ended(op, ctx)
	}
	there, err := s.present(ctx, g, peer, id)
	if there || err != nil {
		return err
	}
	b, err := peer.Fetch(ctx, *g, id) // verified
	if err != nil {
		return errs.E(op, errs.Other, "", err)
	}
	return s.provisional.put(ctx, g, b)
}

// present tells whether the block that the peer has is stored here, too, and passes
// its checks. Other data goes. A provisional copy does not count, since the peer's may be as false.
func (s *Server) present(ctx context.Context, g *chunk.Grant, peer *chunkclient.Client, id chunk.BlockID) (bool, error) {
	info, err := find(ctx, s.store, g, id)
	if info == nil || err != nil || info.provisional {
		return false, err
	}
	if protected, err := s.adoptions.isProtected(ctx, g, info); protected || err != nil {
		return false, err
	}
	key := chunk.NewDigestKey()
	there, err := peer.Digests(ctx, *g, key, []chunk.BlockID{id})
	if err != nil {
		return false, errs.E("chunk.pull", errs.Other, "", err)
	}
	if there[0] == (chunk.Digest{}) {
		return false, nil // the peer cannot tell what is right
	}
	if there[0].Info == info.Info {
		here, err := copies{s}.digest(ctx, g, key, info)
		if err != nil || here == there[0] || here == (chunk.Digest{}) {
			return here == there[0], err
		}
	}
	return false, s.store.Delete(ctx, *g, []chunk.BlockID{id})
}

// find describes a block as a store has it; nil: it does not.
func find(ctx context.Context, s chunk.Store, g *chunk.Grant, id chunk.BlockID) (*storedCopy, error) {
	infos, err := s.List(ctx, *g, nil, before(id), 1)
	if err != nil || len(infos) == 0 || infos[0].ID != id {
		return nil, err
	}
	return new(unmark(infos[0])), nil
}

// maxPeers bounds the clients kept: addresses come from callers.
const maxPeers = 1024

// peer returns the client for an address, made on first use. Beyond maxPeers another
// one goes; pulls in flight from it fail and are asked for again.
func (s *Server) peer(op, addr string) (*chunkclient.Client, error) {
	if s.cfg.Dial == nil {
		return nil, errs.E(op, errs.Unsupported, "this server cannot connect to other servers", nil)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errs.E(op, errs.Unavailable, "the server is shutting down", nil)
	}
	if c := s.peers[addr]; c != nil {
		return c, nil
	}
	c, err := chunkclient.Dial(chunkclient.Config{Addr: addr, Dial: s.cfg.Dial})
	if err != nil {
		return nil, err
	}
	for old, oc := range s.peers {
		if len(s.peers) < maxPeers {
			break
		}
		delete(s.peers, old)
		if err := oc.Close(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	s.peers[addr] = c
	return c, nil
}
