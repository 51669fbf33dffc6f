package server

import (
	"context"
	"errors"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
	"agentdrive/internal/wire"
)

// SourceReader reads the objects in users' buckets; see bucket.Reader. Unlike an ObjectStore, it cannot write or delete.
type SourceReader interface {
	Read(ctx context.Context, url, version, etag string, off uint64, dst []byte) error
}

// errCredentials marks a read that has failed because a user's bucket keeps refusing this server's credentials.
var errCredentials = errors.New("the bucket refuses the chunk server's credentials")

type sourceKey struct {
	service chunk.Service
	bucket  string
}

// fetchSource reads from an object. For its errors, see bucket.Reader.
func (s *Server) fetchSource(ctx context.Context, service chunk.Service, source *chunk.Source, off uint64, dst []byte) error {
	if s.cfg.Sources != nil {
		return s.cfg.Sources.Read(ctx, source.URL(), source.Version, source.ETag, off, dst)
	}
	name, _ := bucket.Split(source.Location)
	reader, _ := s.sources.LoadOrStore(sourceKey{service, name}, &bucket.Reader{Service: s3.Service(service)})
	return reader.(*bucket.Reader).Read(ctx, bucket.Object{URL: source.URL(), Version: source.Version, ETag: source.ETag, Size: source.Size}, off, dst)
}

// readSource reads a range of a block from a user's bucket. The listing had no checksums, so the
// object's version and ETag are what ties the bytes to the block.
func (s *Server) readSource(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) error {
	source := b.Layout.Source
	err := s.fetchSource(ctx, b.Service, source, source.Offset+uint64(off), dst)
	if err == nil || errs.Is(err, errs.Unavailable) {
		return err
	}
	if !errs.Is(err, errs.NotExist) {
		s.cfg.SourceRefused(source.Location, bucket.ErrorCode(err))
	}
	if errs.Is(err, errs.Refused) {
		return errs.E(opGet, errs.Refused, "", fmt.Errorf("%w: %v", errCredentials, err))
	}
	// Waiting would not help. This kind gives the application EIO, and the note makes `agentdrive status` name the file.
	s.failedReads.add(b)
	return errs.E(opGet, errs.Corrupt, err.Error(), nil)
}

// failureFor turns refused credentials into EIO for a mount. Other callers, such as fsck and a detach, would take that kind for a lost object.
func failureFor(g *chunk.Grant, err error) error {
	if errors.Is(err, errCredentials) && g.Owner.Drive != 0 {
		return errs.E(opGet, errs.Corrupt, errCredentials.Error(), nil)
	}
	return err
}

const opSource = "chunk.source"

func (s *Server) checkSource(ctx context.Context, req *chunkrpc.ColdRequest) (wire.Message, error) {
	if req.Block.Layout.Source == nil {
		return nil, errs.E(opSource, errs.Invalid, "the block is not in a user's bucket", nil)
	}
	return s.checkService(ctx, &chunkrpc.ServiceRequest{Grant: req.Grant, Source: *req.Block.Layout.Source})
}

// checkService accepts an object that has changed since it was listed, because that answer comes from the bucket too.
func (s *Server) checkService(ctx context.Context, req *chunkrpc.ServiceRequest) (wire.Message, error) {
	if err := s.allowServer(opSource, &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	if own, err := (s3.Service{}).Resolve(); req.Implied && own.Endpoint != req.Service.Endpoint {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("it reads the drive from %s, but this command's variables name %s", own.Endpoint, req.Service.Endpoint), err)
	}
	if req.Source.Name == "" {
		return &chunkrpc.Empty{}, s.probeSource(ctx, req.Service, req.Source.Location)
	}
	if err := s.fetchSource(ctx, req.Service, &req.Source, 0, make([]byte, 1)); err != nil && !errs.Is(err, errs.NotExist) {
		return nil, errs.E("", errs.Refused, err.Error(), nil)
	}
	return &chunkrpc.Empty{}, nil
}

// probeSource returns the error that all reads from a location would meet. It asks for an object
// that does not exist, so "not found" is a good answer, as is "denied" for a key that may not list.
func (s *Server) probeSource(ctx context.Context, service chunk.Service, location string) error {
	err := s.fetchSource(ctx, service, &chunk.Source{Location: location, Name: ".agentdrive-health", ETag: "0"}, 0, make([]byte, 1))
	if errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Refused) {
		return errs.E("", errs.Unavailable, "", err)
	}
	return nil
}
