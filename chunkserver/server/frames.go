package server

import (
	"context"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// encryptObject returns the object for a block, and records its frames in e.
func encryptObject(e *chunk.Encryption, data []byte) []byte {
	const overhead = 64 // of a frame, at most
	object := make([]byte, 0, len(data)+overhead*chunk.Strides(uint32(len(data))))
	e.Frames = nil
	for stride := range slices.Chunk(data, chunk.SumStride) {
		start := len(object)
		object = e.Key.Encrypt(object, len(e.Frames), stride)
		e.Frames = append(e.Frames, uint32(len(object)-start))
	}
	return object
}

func totalLength(frames []uint32) (total int) {
	for _, n := range frames {
		total += int(n)
	}
	return total
}

// readStrides fills dst with whole strides of a block in S3, in one request.
func (s *Server) readStrides(ctx context.Context, b *chunk.ColdBlock, off int, dst []byte) error {
	name, e := s.objectName(b), b.Layout.Encryption
	if e == nil {
		return s.cfg.Objects.Read(ctx, name, off, dst)
	}
	if len(e.Frames) != chunk.Strides(b.Len) {
		return errs.E(opGet, errs.Corrupt, name+" has an invalid layout", nil)
	}
	first := off / chunk.SumStride
	frames := e.Frames[first:][:chunk.Strides(uint32(len(dst)))]
	stored := make([]byte, totalLength(frames))
	if err := s.cfg.Objects.Read(ctx, name, totalLength(e.Frames[:first]), stored); err != nil {
		return err
	}
	var stride []byte
	for i, n := range frames {
		var err error
		stride, err = e.Key.Decrypt(stride[:0], first+i, stored[:n])
		if err != nil || len(stride) != min(len(dst), chunk.SumStride) {
			return errs.E(opGet, errs.Corrupt, name+" fails its checksums", nil)
		}
		stored, dst = stored[n:], dst[copy(dst, stride):]
	}
	return nil
}
