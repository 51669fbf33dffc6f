package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
)

const blockSize = 4096

var (
	zeroBlock      [blockSize]byte
	errTooMuchData = errors.New("too much data")
)

// writeContent fills a new file. Blocks of zeros become holes.
func (x *extractor) writeContent(ctx context.Context, f *os.File, e entry) error {
	for off := int64(0); off < e.size; off += int64(len(x.buffer)) {
		piece := x.buffer[:min(e.size-off, int64(len(x.buffer)))]
		if _, err := io.ReadFull(e.content, piece); err != nil {
			return err
		}
		if err := errors.Join(ctx.Err(), x.writeData(f, piece, off)); err != nil {
			return err
		}
	}
	if _, err := io.Copy(io.Discard, e.content); err != nil { // a zip's checksum is verified at the end
		return err
	}
	return f.Truncate(e.size)
}

func (x *extractor) writeData(f *os.File, piece []byte, off int64) error {
	for end := 0; end < len(piece); {
		start := end + leadingBlocks(piece[end:], true)
		end = start + leadingBlocks(piece[start:], false)
		x.dataBytes += int64(end - start)
		if x.dataBytes > x.limits.Bytes {
			return errTooMuchData
		}
		if _, err := f.WriteAt(piece[start:end], off+int64(start)); err != nil {
			return err
		}
	}
	return nil
}

// leadingBlocks returns the length of the blocks at the start of p that are all zeros, or that are not.
func leadingBlocks(p []byte, zeros bool) (length int) {
	for length < len(p) {
		block := p[length:min(length+blockSize, len(p))]
		if bytes.Equal(block, zeroBlock[:len(block)]) != zeros {
			break
		}
		length += len(block)
	}
	return length
}
