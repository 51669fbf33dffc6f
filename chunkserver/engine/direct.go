package engine

import (
	"io"
	"slices"
	"sync/atomic"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/iobuf"
)

// Filling the page cache costs more processor time than all else that a server does with block data, and most
// data is not read again. So large batches, and the first read of a range, use direct I/O.

// alignment learns what direct I/O needs on the store's filesystem. Safe for concurrent use.
type alignment struct{ refusals atomic.Int32 }

// alignments are tried in this order. 0 means no direct I/O.
var alignments = []int{sector, page, 0}

func (a *alignment) get() int { return alignments[a.refusals.Load()] }

// noteResult reports whether the filesystem has refused direct I/O with an alignment from get.
func (a *alignment) noteResult(align int, err error) (refused bool) {
	if refused = errs.Is(err, errs.Invalid); refused {
		i := int32(slices.Index(alignments, align))
		a.refusals.CompareAndSwap(i, i+1)
	}
	return refused
}

// segmentRead reads a range of a pinned segment.
type segmentRead struct {
	seg    *segment
	off    int64
	dst    []byte
	direct bool // if the filesystem allows it
	err    error

	files  *sideFiles
	bounce *iobuf.Buffer // the aligned range around dst, if dst is not aligned itself
}

// readSegments does the reads together.
func (s *Store) readSegments(reads []segmentRead) {
	align, calls := s.align.get(), make([]disk.Read, len(reads))
	for i := range reads {
		calls[i] = s.planRead(&reads[i], align)
	}
	disk.ReadAll(calls)
	for i, call := range calls {
		r := &reads[i]
		switch {
		case call.Err == io.EOF || call.Direct && s.align.noteResult(align, call.Err):
			r.err = readFull(r.seg.file, r.dst, r.off)
		case call.Err != nil:
			r.err = call.Err
		case r.bounce != nil:
			copy(r.dst, call.Dst[r.off-call.Off:])
		}
		r.bounce.Free()
		r.files.release()
	}
}

func (s *Store) planRead(r *segmentRead, align int) disk.Read {
	if r.direct && align != 0 {
		r.files = s.sums.acquire(r.seg)
	}
	if r.files == nil || r.files.direct == nil {
		return disk.Read{File: r.seg.file, Dst: r.dst, Off: r.off}
	}
	call := disk.Read{File: r.files.direct, Direct: true, Dst: r.dst, Off: r.off - r.off%int64(align)}
	length := int(alignUp(r.off+int64(len(r.dst)), int64(align)) - call.Off)
	if length != len(r.dst) || !iobuf.StartsAt(r.dst, align) {
		r.bounce = iobuf.Get(length)
		call.Dst = r.bounce.Bytes
	}
	return call
}
