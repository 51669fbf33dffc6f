package server

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

const opGet = "chunk.get"

// read fills dst with the range that req asks for, if its grant reaches it.
func (s *Server) read(ctx context.Context, req *chunkrpc.GetRequest, dst []byte) error {
	g := &req.Grant
	if slice, ok := g.ProvenSlice(s.cfg.Key); ok {
		return s.readSlice(ctx, *req, slice, dst)
	}
	if g.Root == 0 {
		return s.readBlock(ctx, g.Owner, req, false, dst)
	}
	proven := g.Proves(s.cfg.Key, req.ID)
	if proven && g.Rights&chunk.SlicesOnly != 0 {
		// This kind makes mounts of every release fetch the extent map again.
		return errs.E(opGet, errs.NotExist, fmt.Sprintf("the proof of block %s is out of date", req.ID), nil)
	}
	return s.readBlock(ctx, g.Owner, req, proven, dst)
}

// readSlice serves a request whose offset counts from the start of a slice.
func (s *Server) readSlice(ctx context.Context, req chunkrpc.GetRequest, slice chunk.Slice, dst []byte) error {
	alias, reader := req.ID, req.Grant.Owner
	if alias != slice.Block && alias != slice.Alias(s.cfg.Key) {
		return unreachable(alias)
	}
	if err := chunk.CheckRange(opGet, alias, req.Off, req.Length, slice.Len); err != nil {
		return err
	}
	req.ID, req.Off = slice.Block, slice.Off+req.Off
	if slice.Writer != 0 {
		req.Grant.Owner.Drive = slice.Writer
	}
	err := s.readBlock(ctx, reader, &req, true, dst)
	if err == nil || alias == slice.Block {
		return err
	}
	// The ids of the block, of its shards and of its object all begin like this.
	secret := slice.Block.String()[:2*chunk.PiecePrefix]
	text := strings.ReplaceAll(err.Error(), slice.Block.String(), alias.String())
	return errs.E("", errs.KindOf(err), strings.ReplaceAll(text, secret, "..."), nil)
}

// readBlock reads a local copy or a cold block. proven says that the request has a
// valid proof for the range.
func (s *Server) readBlock(ctx context.Context, reader chunk.Owner, req *chunkrpc.GetRequest, proven bool, dst []byte) error {
	found, err := s.reaches(ctx, &req.Grant, req.ID, proven)
	if err == nil {
		err = s.tenants.inTurn(reader, len(dst), func() error { return copies{s}.read(ctx, &req.Grant, req.ID, found, req.Off, dst) })
	}
	return s.orCold(ctx, &req.Grant, req.ID, err, func(ctx context.Context, b *chunk.ColdBlock) error {
		if !reachesOwner(&req.Grant, &b.Layout.Owner, proven) {
			return unreachable(req.ID)
		}
		if err := chunk.CheckRange(opGet, req.ID, req.Off, req.Length, b.Len); err != nil {
			return err
		}
		return s.readCold(ctx, b, int(req.Off), dst)
	})
}

// slices tells metadata servers that this server serves slices.
func (s *Server) slices(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	return &chunkrpc.Empty{}, nil
}
