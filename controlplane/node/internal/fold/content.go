//go:build linux

package fold

import (
	"bytes"
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

const (
	pieceSize = 1 << 20 // what is read at once
	blockSize = 4 << 10 // what is compared and written as a whole
)

// copier makes the bytes and holes of a file in the stage those of a local file.
type copier struct {
	from        *os.File
	to          *fuseclient.File
	oldSize     uint64 // to has only a hole from here on
	want, found []byte
}

// copyContent writes only the blocks that differ. attr describes the file in the stage.
func copyContent(ctx context.Context, stage *pathfs.Tree, from *os.File, size uint64, attr meta.Attr) error {
	resize := &meta.SetAttr{Ino: attr.Ino, Set: meta.SetSize, Size: size}
	if attr.Size > size {
		if err := stage.Do(ctx, resize); err != nil {
			return err
		}
	}
	c := &copier{from: from, to: stage.Open(attr.Ino), oldSize: min(attr.Size, size)}
	c.want, c.found = make([]byte, min(size, pieceSize)), make([]byte, min(c.oldSize, pieceSize))
	for at := uint64(0); at < size; {
		start, end, err := c.nextData(at, size)
		if err != nil {
			return err
		}
		if err := c.punch(ctx, at, min(start, c.oldSize)); err != nil {
			return err
		}
		if start == size && size > c.oldSize { // no write extends the file over its last hole
			return stage.Do(ctx, resize)
		}
		for at = start; at < end; at = min(at+pieceSize, end) {
			if err := c.copyPiece(ctx, at, c.want[:min(end-at, pieceSize)]); err != nil {
				return err
			}
		}
	}
	return nil
}

// nextData returns the first range of data from an offset on. It starts at size if there is none.
func (c *copier) nextData(at, size uint64) (start, end uint64, _ error) {
	data, err := c.from.Seek(int64(at), unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return size, size, nil
	} else if err != nil {
		return 0, 0, err
	}
	hole, err := c.from.Seek(data, unix.SEEK_HOLE)
	return min(uint64(data), size), min(uint64(hole), size), err
}

func (c *copier) punch(ctx context.Context, start, end uint64) error {
	if start >= end {
		return nil
	}
	data, err := c.to.Find(ctx, start, end, false)
	if err != nil {
		return err
	}
	return c.to.PunchHole(ctx, data, end-data)
}

// copyPiece reads the local file into want, and writes each run of blocks that differ.
func (c *copier) copyPiece(ctx context.Context, at uint64, want []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if _, err := c.from.ReadAt(want, int64(at)); err != nil {
		return err
	}
	found := c.found[:min(uint64(len(want)), c.oldSize-min(at, c.oldSize))]
	if _, err := c.to.Read(ctx, found, at); err != nil {
		return err
	}
	differs := func(i int) bool {
		end := min(i+blockSize, len(want))
		return end > len(found) || !bytes.Equal(want[i:end], found[i:end])
	}
	for start := 0; start < len(want); {
		end := start
		for end < len(want) && differs(end) {
			end = min(end+blockSize, len(want))
		}
		if err := c.to.Write(ctx, want[start:end], at+uint64(start)); err != nil {
			return err
		}
		start = end + blockSize
	}
	return nil
}
