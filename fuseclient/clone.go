package fuseclient

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// CloneFrom makes a range of f share the blocks of the same range of source, and returns the result
// of one meta.Clone. If source belongs to another client, the copy has the writes that were published
// when that client last got the file's attributes. errs.Unsupported: the files cannot share blocks.
func (f *File) CloneFrom(ctx context.Context, source *File, off, length uint64) (*meta.AttrResult, error) {
	op := &meta.Clone{Ino: f.ino, Off: off, Len: length, Source: source.ino, SourceOff: off}
	if source.client != f.client {
		if op.From = source.client.run.session(); op.From.Session == 0 {
			return nil, errs.E("file.clone", errs.Unsupported, "the source has no session", nil)
		}
	}
	if err := f.changeLock.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer f.changeLock.Release(1)
	return resultOf[*meta.AttrResult](f.client.run.do(callOf(ctx), op))
}

// FindShared returns the offset of the next piece in which the extents of two files show that their
// bytes are equal, or with shared false do not show that. It returns end if there is no such piece. It reads no block.
func (f *File) FindShared(ctx context.Context, other *File, off, end uint64, shared bool) (uint64, error) {
	for ; off < end; off += filePiece {
		length := min(end-off, filePiece)
		ours, oursErr := f.plan(ctx, off, length)
		theirs, theirsErr := other.plan(ctx, off, length)
		if err := cmp.Or(oursErr, theirsErr); err != nil || slices.EqualFunc(ours.Pieces, theirs.Pieces, samePiece) == shared {
			return off, err
		}
	}
	return end, nil
}

func (f *File) plan(ctx context.Context, off, length uint64) (*core.FilePlan, error) {
	return resultOf[*core.FilePlan](f.client.run.do(callOf(ctx), core.ReadFile{Ino: f.ino, Off: off, Len: uint32(length), Direct: true}))
}

func samePiece(a, b core.Piece) bool {
	if a.Block == nil || b.Block == nil {
		return a.Block == b.Block && a.Len == b.Len && bytes.Equal(a.Data, b.Data)
	}
	return a.Block.ID == b.Block.ID && a.BlockOff == b.BlockOff && a.Len == b.Len
}
