package s3gateway

import (
	"bytes"
	"cmp"
	"io"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

const (
	// The sizes of one write. Its blocks are stored in parallel, and then published together.
	largeWrite = 2 * chunk.MaxBlock
	smallWrite = 1 << 20
	// maxLanes bounds the writes that one upload has in flight.
	maxLanes = 4

	unknownSize = -1
)

// lanes returns up to n files to write to, of which f is the first. Without a lease a file has one write in
// flight, which leaves processor and disk idle in turn. So pieces also go to scratch files, and are
// cloned from there. That needs spare quota, and the right to write out of order.
func (b *bucket) lanes(f *fuseclient.File, size, n int64) (chan *fuseclient.File, error) {
	lanes := make(chan *fuseclient.File, n)
	lanes <- f
	if n == 1 || b.client.Mode() != meta.ReadWrite {
		return lanes, nil
	}
	use, err := pathfs.Call[*meta.StatFSResult](b.ctx, b.Scope, &meta.StatFS{})
	if err != nil || use.MaxBytes != 0 && use.Bytes+uint64(size)+writeMemory > use.MaxBytes {
		return lanes, err
	}
	for range n - 1 {
		scratch, err := b.Scope.NewDraft(b.ctx, b.root.Ino, 0)
		if err != nil { // the writes will report a fault that matters
			break
		}
		lanes <- scratch.File
	}
	return lanes, nil
}

// write stores the size bytes of src in a file, and reads the next piece while others are being stored.
// It succeeds only if src ends without an error.
func (b *bucket) write(f *fuseclient.File, src io.Reader, size int64) error {
	piece, width, exact := int64(smallWrite), int64(1), size != unknownSize
	memory := min(size, (maxLanes+1)*largeWrite)
	if !exact {
		size = maxPut
	} else if b.g.buffers.TryAcquire(memory) {
		defer b.g.buffers.Release(memory)
		piece = 2 * largeWrite
		if size > maxLanes*largeWrite { // a usual part is one write
			piece, width = largeWrite, maxLanes
		}
	}
	lanes, err := b.lanes(f, size, width)
	stored, failed := errgroup.WithContext(b.ctx)
	for off := int64(0); off < size && err == nil; off += piece {
		var buf []byte
		if buf, err = readPiece(src, min(piece, size-off)); err == io.EOF && exact && off+int64(len(buf)) < size {
			err = errChanged
		}
		if err = cmp.Or(failed.Err(), err); len(buf) == 0 || err != nil && err != io.EOF {
			break
		}
		lane := <-lanes
		stored.Go(func() error {
			defer func() { lanes <- lane }()
			if lane == f {
				return f.WriteOwned(b.ctx, buf, uint64(off))
			} else if err := lane.WriteOwned(b.ctx, buf, 0); err != nil {
				return err
			}
			return b.clone(&meta.Clone{Ino: f.Ino(), Off: uint64(off), Len: uint64(len(buf)), Source: lane.Ino()})
		})
	}
	switch err {
	case nil:
		_, err = io.Copy(io.Discard, src)
	case io.EOF:
		err = nil
	}
	return cmp.Or(stored.Wait(), err)
}

// readPiece is like io.ReadFull, but keeps an error that comes with the last bytes, as that of a checksum does.
func readPiece(src io.Reader, size int64) (_ []byte, err error) {
	buf, filled := make([]byte, size), 0
	for n := 0; filled < len(buf) && err == nil; filled += n {
		n, err = src.Read(buf[filled:])
	}
	if filled < len(buf) { // the block cache would keep all of it
		buf = bytes.Clone(buf[:filled])
	}
	return buf, err
}

// clone executes all of op, and advances it.
func (b *bucket) clone(op *meta.Clone) error {
	for op.Len > 0 {
		res, err := pathfs.Call[*meta.AttrResult](b.ctx, b.Scope, new(*op))
		if err != nil {
			return err
		}
		n := res.Off - op.Off
		if n == 0 {
			return errChanged
		}
		op.Off, op.SourceOff, op.Len = op.Off+n, op.SourceOff+n, op.Len-n
	}
	return nil
}
