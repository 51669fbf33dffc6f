package server

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/ranges"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
)

const opGet = "chunk.get"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// get is one Get. For a slice, the embedded Read names the range of the whole block. Its Dst is nil if the request is refused.
type get struct {
	ranges.Read
	req    chunkrpc.GetRequest
	reader chunk.Owner
	proven bool        // the request has a valid proof for the range
	found  *storedCopy // the local copy, if the grant reaches it
	memory requestMemory
	err    error
}

// admitGet decodes and checks a request, and finds its block. checked is the last valid grant of the batch.
func (s *Server) admitGet(ctx context.Context, head []byte, checked *chunk.Grant) *get {
	g := new(get)
	if g.err = s.checkGet(head, &g.req, checked); g.err != nil {
		return g
	}
	if g.err = g.applyProof(s.cfg.Key); g.err != nil {
		return g
	}
	g.Dst = g.memory.take(int(g.req.Length))
	g.found, g.err = s.reaches(ctx, &g.req.Grant, g.ID, g.proven)
	return g
}

func (s *Server) checkGet(head []byte, req *chunkrpc.GetRequest, checked *chunk.Grant) error {
	if err := chunkrpc.Decode(head, req); err != nil {
		return err
	}
	if !isSameGrant(checked, &req.Grant) {
		if err := s.allow(opGet, &req.Grant, chunk.RightRead); err != nil {
			return err
		}
		*checked = req.Grant
	}
	if err := s.rosters.allow(opGet, &req.Grant); err != nil {
		return err
	}
	if err := chunk.CheckRange(opGet, req.ID, req.Off, req.Length, chunk.MaxBlock); err != nil {
		return err
	}
	return s.tenants.allowRead(req.Grant.Owner, req.Length)
}

// isSameGrant compares all that a signature covers. The zero grant equals no grant.
func isSameGrant(a, b *chunk.Grant) bool {
	return len(a.Signature) > 0 && bytes.Equal(a.Signature, b.Signature) &&
		a.Cluster == b.Cluster && a.Owner == b.Owner && a.Root == b.Root && a.Rights == b.Rights && a.Expires == b.Expires
}

// applyProof finds out which range of which block the request is for.
func (g *get) applyProof(key *trust.Key) error {
	grant := &g.req.Grant
	g.ID, g.Off, g.reader = g.req.ID, g.req.Off, grant.Owner
	slice, isSlice := grant.ProvenSlice(key)
	if !isSlice {
		g.proven = grant.Root != 0 && grant.Proves(key, g.ID)
		if g.proven && grant.Rights&chunk.SlicesOnly != 0 {
			// This kind makes mounts of every release fetch the extent map again.
			return errs.E(opGet, errs.NotExist, fmt.Sprintf("the proof of block %s is out of date", g.ID), nil)
		}
		return nil
	}
	if g.ID != slice.Block && g.ID != slice.Alias(key) {
		return unreachable(g.ID)
	}
	if err := chunk.CheckRange(opGet, g.ID, g.Off, g.req.Length, slice.Len); err != nil {
		return err
	}
	g.ID, g.Off, g.proven = slice.Block, slice.Off+g.Off, true
	if slice.Writer != 0 {
		grant.Owner.Drive = slice.Writer
	}
	return nil
}

// publicError returns the error without the id of a block that the reader knows only by an alias.
func (g *get) publicError() error {
	if g.err == nil || !g.proven || g.ID == g.req.ID {
		return g.err
	}
	// The ids of the block, of its shards and of its object all begin like this.
	secret := g.ID.String()[:2*chunk.PiecePrefix]
	text := strings.ReplaceAll(g.err.Error(), g.ID.String(), g.req.ID.String())
	return errs.E("", errs.KindOf(g.err), strings.ReplaceAll(text, secret, "..."), nil)
}

// readAlone reads a local copy or a cold block.
func (s *Server) readAlone(ctx context.Context, g *get) {
	grant := &g.req.Grant
	if g.err == nil {
		g.err = s.tenants.inOrder(g.reader, len(g.Dst), func() error { return copies{s}.read(ctx, grant, g.ID, g.found, g.Off, g.Dst) })
	}
	g.err = s.orCold(ctx, grant, g.ID, g.err, func(ctx context.Context, b *chunk.ColdBlock) error {
		if !reachesOwner(grant, &b.Layout.Owner, g.proven) {
			return unreachable(g.ID)
		}
		if err := chunk.CheckRange(opGet, g.ID, g.Off, g.req.Length, b.Len); err != nil {
			return err
		}
		return s.readCold(ctx, b, int(g.Off), g.Dst)
	})
	if g.err == nil {
		g.Sum = crc32.Checksum(g.Dst, castagnoli)
	}
}

// slices tells metadata servers that this server serves slices.
func (s *Server) slices(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	return &chunkrpc.Empty{}, nil
}
