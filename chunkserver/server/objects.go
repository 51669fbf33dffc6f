package server

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// ObjectStore holds the S3 tier; see s3.Objects.
type ObjectStore interface {
	Put(ctx context.Context, name string, data []byte) error
	Read(ctx context.Context, name string, off int, dst []byte) error
	Delete(ctx context.Context, dir string, names []string) error
	List(ctx context.Context, dir, after string, limit int) ([]string, error)
}

// The marker tells a lost object from a server that looks at the wrong service.
const (
	markerName = "README"
	markerText = "An Agent Drive cluster keeps the only copy of some of its data here. Do not change or delete anything.\n"
)

// clusterDir keeps apart the clusters with different IDs. Owner tokens do for the others.
func (s *Server) clusterDir(bucket string) string {
	return fmt.Sprintf("%s/%x/", bucket, s.cfg.Cluster)
}

func (s *Server) groupDir(bucket string, group uint32) string {
	return fmt.Sprintf("%s%d/", s.clusterDir(bucket), group)
}

func (s *Server) objectName(b *chunk.ColdBlock) string {
	return s.groupDir(b.Layout.Bucket, b.Group) + b.Layout.PieceID(b.ID, 0).String()
}

func (s *Server) readMarker(ctx context.Context, bucket string) error {
	if err := s.cfg.Objects.Read(ctx, s.clusterDir(bucket)+markerName, 0, make([]byte, 1)); err != nil {
		return errs.E("", errs.Unavailable, "", err)
	}
	return nil
}

// readObject reads a range of a block's object, and checks it with verify. It notes
// failures that do not concern the whole bucket.
func (s *Server) readObject(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) error {
	name := s.objectName(b)
	err := s.readStrides(ctx, b, off, dst)
	if err == nil {
		if verify(b, off, dst) == nil {
			return nil
		}
		err = errs.E(opGet, errs.Corrupt, name+" fails its checksums", nil)
	} else if err := s.readMarker(ctx, b.Layout.Bucket); err != nil {
		return err
	}
	s.failedReads.add(b)
	if errs.Is(err, errs.NotExist) {
		return errs.E(opGet, errs.Corrupt, name+" is missing", nil)
	}
	return err
}

// writeObject uploads a block and reads it back.
func (s *Server) writeObject(ctx context.Context, b *chunk.ColdBlock, data []byte) error {
	object := data
	if e := b.Layout.Encryption; e != nil {
		object = encryptObject(e, data)
	}
	if err := s.cfg.Objects.Put(ctx, s.objectName(b), object); err != nil {
		return err
	}
	var memory requestMemory
	defer memory.free()
	stored := memory.take(len(data))
	err := s.readStrides(ctx, b, 0, stored)
	if err != nil && !errs.Is(err, errs.Corrupt) {
		return err
	}
	if err != nil || !bytes.Equal(stored, data) {
		return errs.E("chunk.convert", errs.Corrupt, s.objectName(b)+" differs from what was uploaded", err)
	}
	return nil
}

func (s *Server) decrypts(context.Context, *chunkrpc.Empty) (wire.Message, error) {
	return &chunkrpc.Empty{}, nil
}

func (s *Server) checkBucket(ctx context.Context, req *chunkrpc.BucketRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.bucket", &req.Grant, chunk.RightRead); err != nil || req.Bucket == "" {
		return &chunkrpc.Empty{}, err
	}
	return &chunkrpc.Empty{}, s.readMarker(ctx, req.Bucket)
}

func (s *Server) prepareBucket(ctx context.Context, req *chunkrpc.BucketRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.bucket", &req.Grant, chunk.RightWrite); err != nil {
		return nil, err
	}
	dir, probe := s.clusterDir(req.Bucket), "probe-"+rand.Text()
	for _, name := range []string{markerName, probe} {
		if err := s.cfg.Objects.Put(ctx, dir+name, []byte(markerText)); err != nil {
			return nil, err
		}
	}
	if err := s.cfg.Objects.Delete(ctx, dir, []string{probe}); err != nil {
		return nil, err
	}
	_, err := s.cfg.Objects.List(ctx, dir, "", 1)
	return &chunkrpc.Empty{}, err
}

func (s *Server) deleteObjects(ctx context.Context, req *chunkrpc.BucketRequest) (wire.Message, error) {
	const op = "chunk.delete"
	if err := s.allowServer(op, &req.Grant, chunk.RightDelete); err != nil {
		return nil, err
	}
	if err := chunk.CheckCount(op, len(req.IDs)); err != nil {
		return nil, err
	}
	if err := s.readMarker(ctx, req.Bucket); err != nil { // elsewhere, deleting would succeed too
		return nil, err
	}
	var names []string
	for _, id := range req.IDs {
		names = append(names, id.String())
	}
	return &chunkrpc.Empty{}, s.cfg.Objects.Delete(ctx, s.groupDir(req.Bucket, req.Grant.Owner.Group), names)
}

// owners changes and lists the owner tokens of a group. Each is the name of an object.
func (s *Server) owners(ctx context.Context, req *chunkrpc.OwnersRequest) (wire.Message, error) {
	err := s.allowServer("chunk.owners", &req.Grant, chunk.RightWrite)
	if err == nil {
		err = s.readMarker(ctx, req.Bucket) // another service would list no owner
	}
	dir := fmt.Sprintf("%sowner-%d/", s.clusterDir(req.Bucket), req.Grant.Owner.Group)
	if err == nil && req.Add != "" {
		err = s.cfg.Objects.Put(ctx, dir+req.Add, []byte(markerText))
	}
	if err == nil && len(req.Remove) > 0 {
		err = s.cfg.Objects.Delete(ctx, dir, req.Remove)
	}
	if err != nil {
		return nil, err
	}
	tokens, err := s.cfg.Objects.List(ctx, dir, "", chunk.MaxPerCall)
	return &chunkrpc.OwnersReply{Tokens: tokens}, err
}

// listObjects skips objects whose names are not ids.
func (s *Server) listObjects(ctx context.Context, req *chunkrpc.BucketRequest) (wire.Message, error) {
	if err := s.allowServer("chunk.list", &req.Grant, chunk.RightRead); err != nil {
		return nil, err
	}
	reply, owner := &chunkrpc.ListReply{}, chunk.Owner{Group: req.Grant.Owner.Group}
	for after := req.After.String(); len(reply.Infos) < chunk.MaxPerCall; {
		names, err := s.cfg.Objects.List(ctx, s.groupDir(req.Bucket, owner.Group), after, chunk.MaxPerCall-len(reply.Infos))
		if err != nil || len(names) == 0 {
			return reply, err
		}
		for _, after = range names {
			if id, err := hex.DecodeString(after); err == nil && len(id) == len(chunk.BlockID{}) {
				reply.Infos = append(reply.Infos, chunk.Info{ID: chunk.BlockID(id), Owner: owner})
			}
		}
	}
	return reply, nil
}
