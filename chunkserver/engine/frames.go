package engine

import (
	"fmt"
	"sync"

	"github.com/klauspost/compress/zstd"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// The data of a compressed record is one frame for each stride of its block, so that a short
// read decodes only the stride that it has to verify anyway. A frame is a Zstandard frame, or
// the stride itself if that does not shrink.

// shrinks reports whether a saving is worth decoding at every read.
func shrinks(stored, plain int64) bool { return stored <= plain-plain/4 && stored < plain }

var (
	// A process has one store that compresses, so one encoder is enough.
	frameEncoder = sync.OnceValues(func() (*zstd.Encoder, error) {
		return zstd.NewWriter(nil, zstd.WithEncoderCRC(false), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(chunk.SumStride))
	})
	frameDecoder = sync.OnceValues(func() (*zstd.Decoder, error) {
		return zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(chunk.SumStride))
	})
)

// frames describes the data of a compressed record. It is zero for other records.
type frames struct {
	sizes []uint16 // of each frame; 0 if it is the plain stride
	sum   uint32   // CRC32C of all frames, so that they can be verified and moved without decoding
}

// offset returns where the frame of a stride begins, in a block of that length.
func (f frames) offset(stride int, length uint32) (off uint32) {
	for i, size := range f.sizes[:stride] {
		if size == 0 {
			off += min(chunk.SumStride, length-uint32(i)*chunk.SumStride)
		}
		off += uint32(size)
	}
	return off
}

// encodeFrames appends the frames of plain to the empty dst.
func encodeFrames(dst, plain []byte) ([]byte, frames, error) {
	encoder, err := frameEncoder()
	if err != nil {
		return nil, frames{}, err
	}
	var f frames
	for len(plain) > 0 {
		stride, start := plain[:min(len(plain), chunk.SumStride)], len(dst)
		dst = encoder.EncodeAll(stride, dst)
		size := len(dst) - start
		if !shrinks(int64(size), int64(len(stride))) {
			dst, size = append(dst[:start], stride...), 0
		}
		f.sizes, plain = append(f.sizes, uint16(size)), plain[len(stride):]
	}
	f.sum = crc(dst)
	return dst, f, nil
}

// decodeFrames fills dst with consecutive strides, and verifies them. sizes and sums begin at the first of these.
func decodeFrames(dst, stored []byte, sizes []uint16, sums []uint32) error {
	decoder, err := frameDecoder()
	if err != nil {
		return err
	}
	for i := 0; len(dst) > 0; i++ {
		stride := dst[:min(len(dst), chunk.SumStride)]
		size := int(sizes[i])
		if size == 0 {
			size = len(stride)
		}
		if size > len(stored) {
			return errs.E("segment.read", errs.Corrupt, "a frame is cut short", nil)
		}
		plain := stored[:size]
		if sizes[i] != 0 {
			// The decoder is faster with room behind its output, which the next stride overwrites.
			if plain, err = decoder.DecodeAll(plain, dst[:0:len(dst)]); err != nil {
				return errs.E("segment.read", errs.Corrupt, fmt.Sprintf("a frame does not decode: %v", err), nil)
			}
		}
		if len(plain) != len(stride) || crc(plain) != sums[i] {
			return errs.E("segment.read", errs.Corrupt, "a frame fails its checksum", nil)
		}
		copy(stride, plain)
		dst, stored = dst[len(stride):], stored[size:]
	}
	return nil
}
