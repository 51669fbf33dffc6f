package engine

import (
	"agentdrive/internal/disk"
	"agentdrive/internal/iobuf"
)

const (
	copyBelow   = 128 << 10 // shorter data is copied together
	stagingSize = 256 << 10
)

// writer collects a batch for one write. It refers to long data, if that is aligned for direct I/O, and copies the rest.
type writer struct {
	align   int // 0 without direct I/O
	size    int64
	pieces  [][]byte
	staged  []byte // the piece that is being filled, with the room that is left in its buffer
	buffers []*iobuf.Buffer
}

// add keeps p until writeTo has returned.
func (w *writer) add(p []byte) {
	unit := max(w.align, 1)
	inPlace := len(p) >= copyBelow && w.size%int64(unit) == 0 && iobuf.StartsAt(p, unit)
	w.size += int64(len(p))
	if inPlace {
		w.endPiece()
		n := len(p) - len(p)%unit
		w.pieces, p = append(w.pieces, p[:n]), p[n:]
	}
	for len(p) > 0 {
		if len(w.staged) == cap(w.staged) {
			w.endPiece()
			buffer := iobuf.Get(stagingSize)
			w.buffers, w.staged = append(w.buffers, buffer), buffer.Bytes[:0]
		}
		n := min(len(p), cap(w.staged)-len(w.staged))
		w.staged, p = append(w.staged, p[:n]...), p[n:]
	}
}

func (w *writer) endPiece() {
	if len(w.staged) > 0 {
		w.pieces, w.staged = append(w.pieces, w.staged), w.staged[len(w.staged):]
	}
}

// pad adds zeros up to a multiple of n.
func (w *writer) pad(n int64) { w.add(zeros[:alignUp(w.size, n)-w.size]) }

// writeTo writes the batch as whole pages. The caller must sync the file.
func (w *writer) writeTo(file disk.File, off int64, align *alignment) error {
	w.pad(page)
	w.endPiece()
	defer func() {
		for _, b := range w.buffers {
			b.Free()
		}
	}()
	if w.align == 0 || w.size <= smallBatch {
		return disk.WritePieces(file, w.pieces, off)
	}
	direct, err := disk.OpenDirect(file)
	if err == nil {
		defer direct.Close()
		err = disk.WritePieces(direct, w.pieces, off)
	}
	if align.noteResult(w.align, err) || direct == nil {
		return disk.WritePieces(file, w.pieces, off)
	}
	return err
}
