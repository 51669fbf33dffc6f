package server

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// SourceReader reads the objects in users' buckets; see bucket.Reader. Unlike an ObjectStore, it cannot write or delete.
type SourceReader interface {
	Read(ctx context.Context, url, version, etag string, off uint64, dst []byte) error
}

// readSource reads a range of a block from a user's bucket. The listing had no checksums, so the
// object's version and ETag are what ties the bytes to the block.
func (s *Server) readSource(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) error {
	source := b.Layout.Source
	err := s.cfg.Sources.Read(ctx, source.URL(), source.Version, source.ETag, source.Offset+uint64(off), dst)
	if err == nil || errs.Is(err, errs.Unavailable) {
		return err
	}
	// Waiting would not help. This kind gives the application EIO, and the note makes `agentdrive status` name the file.
	s.failedReads.add(b)
	return errs.E(opGet, errs.Corrupt, err.Error(), nil)
}

// checkSource accepts an object that has changed since it was listed, because that answer comes from the bucket too.
func (s *Server) checkSource(ctx context.Context, req *chunkrpc.ColdRequest) (wire.Message, error) {
	const op = "chunk.source"
	if err := s.allowServer(op, &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	source := req.Block.Layout.Source
	if source == nil {
		return nil, errs.E(op, errs.Invalid, "the block is not in a user's bucket", nil)
	}
	if source.Name == "" {
		return &chunkrpc.Empty{}, s.probeSource(ctx, source.Location)
	}
	if err := s.cfg.Sources.Read(ctx, source.URL(), source.Version, source.ETag, 0, make([]byte, 1)); err != nil && !errs.Is(err, errs.NotExist) {
		return nil, errs.E("", errs.Refused, err.Error(), nil)
	}
	return &chunkrpc.Empty{}, nil
}

// probeSource returns the error that would make reads from a location wait. It asks for an object
// that does not exist, so "not found" is a good answer, as is "denied" for a key that may not list.
func (s *Server) probeSource(ctx context.Context, location string) error {
	if err := s.cfg.Sources.Read(ctx, location+"/.agentdrive-health", "", "0", 0, make([]byte, 1)); errs.Is(err, errs.Unavailable) {
		return err
	}
	return nil
}
