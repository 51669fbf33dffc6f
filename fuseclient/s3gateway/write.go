package s3gateway

import (
	"bytes"
	"cmp"
	"io"
	"net/http"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/metaserver/meta"
)

// The sizes of one write. Its blocks are stored in parallel, and then published together.
const (
	largeWrite = 4 * chunk.MaxBlock
	smallWrite = 1 << 20
)

const unknownSize = -1

// write stores the size bytes of src in a file, and reads the next piece while one is being stored.
// It succeeds only if src ends without an error.
func (r *request) write(f *fuseclient.File, src io.Reader, size int64) error {
	piece, exact := min(size, largeWrite), size != unknownSize
	if !exact {
		size, piece = maxPut, smallWrite
	} else if r.g.buffers.TryAcquire(min(size, 2*piece)) {
		defer r.g.buffers.Release(min(size, 2*piece))
	} else {
		piece = smallWrite
	}
	var stored errgroup.Group
	var err error
	for off := int64(0); off < size && err == nil; off += piece {
		buf, filled := make([]byte, min(piece, size-off)), 0
		// io.ReadFull would drop an error that comes with the last bytes, as that of a checksum does.
		for n := 0; filled < len(buf) && err == nil; filled += n {
			n, err = src.Read(buf[filled:])
		}
		if err == io.EOF && exact && off+int64(filled) < size {
			err = errTruncated
		}
		if failed := cmp.Or(stored.Wait(), err); failed != nil && failed != io.EOF {
			return failed
		}
		if filled < len(buf) { // the block cache would keep all of it
			buf = bytes.Clone(buf[:filled])
		}
		if filled > 0 {
			stored.Go(func() error { return f.WriteOwned(r.ctx, buf, uint64(off)) })
		}
	}
	if err == io.EOF {
		return stored.Wait()
	}
	_, err = io.Copy(io.Discard, src)
	return cmp.Or(stored.Wait(), err)
}

var errTruncated = apiError(http.StatusConflict, "OperationAborted", "The source was truncated during the copy. Try again.")

// clone executes all of op, and advances it.
func (b *bucket) clone(op *meta.Clone) error {
	for op.Len > 0 {
		res, err := direct.Call[*meta.AttrResult](b.ctx, b.Scope, new(*op))
		if err != nil {
			return err
		}
		n := res.Off - op.Off
		if n == 0 {
			return errTruncated
		}
		op.Off, op.SourceOff, op.Len = op.Off+n, op.SourceOff+n, op.Len-n
	}
	return nil
}
