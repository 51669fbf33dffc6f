package planner

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"slices"

	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// Limits on the contents that one merge handles. If both sides have changed a file that is
// beyond a limit, the file is a conflict.
const (
	maxMergedFile   = meta.MaxReadFile // a file that is held in memory
	maxKeptBytes    = 128 << 20        // all files that a Contents remembers; further files are read again
	maxWrittenBytes = 64 << 20         // all new contents of a plan
	maxComparedFile = 1 << 30          // a file that is only compared
	maxReadBytes    = 16 << 30         // all reads
)

// BlockReader reads the data that is on chunk servers or in the cold tier.
type BlockReader interface {
	ReadBlock(b meta.BlockRef, off uint32, dst []byte) error
}

// ErrVanished is in the error of a BlockReader if a user's bucket has dropped the block's version. That is normal for
// the base of a merge in a bucket without versions, so the file counts as unreadable, and the plan goes on.
var ErrVanished = errors.New("the bucket no longer serves the imported version")

// Contents reads the bytes of files, and remembers bytes and digests by content stamp.
//
// The leader plans a merge while the target is open, and again after it has closed the target if files
// that matter have changed meanwhile. Both plans share a Contents, so the second reads only what was written in between,
// and the target is closed briefly. Stamps are unique only in a family, so a Contents serves one
// family, and one plan at a time. A nil *Contents can read nothing.
type Contents struct {
	blocks     BlockReader
	files      map[contentID][]byte
	headers    map[contentID]string
	digests    map[contentID][sha256.Size]byte
	kept, read uint64 // bytes
	rewrites   rewrites
}

// NewContents returns a Contents that has read nothing yet.
func NewContents(blocks BlockReader) *Contents {
	return &Contents{
		blocks: newBlockCache(blocks), files: map[contentID][]byte{}, headers: map[contentID]string{}, digests: map[contentID][sha256.Size]byte{},
		rewrites: rewrites{same: map[[2]contentID]bool{}},
	}
}

type contentID struct {
	stamp record.ContentStamp
	size  uint64
}

func (f *File) contentID() contentID { return contentID{f.Stamp(), f.Size} }

// bytes returns the content of a file of s, which the caller must not change. ok is false
// if the file is nil, is not regular, is beyond the limits, or cannot be read.
func (c *Contents) bytes(s side, f *File) (data []byte, ok bool) {
	if c == nil || !f.isRegular() || f.Size > maxMergedFile {
		return nil, false
	}
	if f.IsUnwritten() {
		return f.Data, true
	}
	if data, ok := c.files[f.contentID()]; ok || c.read+f.Size > maxReadBytes {
		return data, ok
	}
	data = make([]byte, f.Size)
	if !c.readAt(s, f, 0, data) {
		return nil, false
	}
	if c.kept+f.Size <= maxKeptBytes {
		c.files[f.contentID()], c.kept = data, c.kept+f.Size
	}
	return data, true
}

// start returns the first bytes of a file of any size: as many as git reads to tell whether it is text.
func (c *Contents) start(s side, f *File) []byte {
	const size = 8000
	data, ok := c.bytes(s, f)
	if !ok && c != nil && f.isRegular() && c.read+size <= maxReadBytes {
		data = make([]byte, min(f.Size, size))
		if !c.readAt(s, f, 0, data) {
			return nil // zeros would make a text file look binary
		}
	}
	return data[:min(len(data), size)]
}

// header returns the first bytes of a regular file, by which package fileunit recognizes a database.
func (c *Contents) header(s side, f *File) (header string, ok bool) {
	if c == nil || !f.isRegular() {
		return "", false
	}
	size := min(f.Size, fileunit.HeaderSize)
	if f.IsUnwritten() {
		return string(f.Data[:size]), true
	}
	if header, ok := c.headers[f.contentID()]; ok {
		return header, true
	}
	data := make([]byte, size)
	if !c.readAt(s, f, 0, data) {
		return "", false
	}
	if c.kept+size <= maxKeptBytes {
		c.headers[f.contentID()], c.kept = string(data), c.kept+size
	}
	return string(data), true
}

// isProgram reports whether a file is a compiled program.
func (c *Contents) isProgram(s side, f *File) bool {
	return f.isExecutable() && bytes.HasPrefix(c.start(s, f), []byte("\x7fELF"))
}

// equal is SameContent for a of the side sa and b of the side sb, but it compares the bytes
// if the stamps differ. Files that it cannot read count as different. Either file may be nil.
func (c *Contents) equal(sa side, a *File, sb side, b *File) bool {
	if a == nil || b == nil {
		return a == b
	}
	if same := SameContent(a, b); same || c == nil || !a.IsRegular() || !b.IsRegular() || a.Size != b.Size {
		return same
	}
	x, knownA := c.digest(sa, a)
	y, knownB := c.digest(sb, b)
	return knownA && knownB && x == y
}

// equalState is SameState, but compares contents as equal does.
func (c *Contents) equalState(sa side, a *File, sb side, b *File) bool {
	return (a == nil || b == nil || SameAttributes(a, b)) && c.equal(sa, a, sb, b)
}

func (c *Contents) digest(s side, f *File) (sum [sha256.Size]byte, ok bool) {
	if f.IsUnwritten() {
		return sha256.Sum256(f.Data), true
	}
	if sum, ok := c.digests[f.contentID()]; ok || f.Size > maxComparedFile || c.read+f.Size > maxReadBytes {
		return sum, ok
	}
	h, buf := sha256.New(), make([]byte, min(f.Size, maxMergedFile))
	for off := uint64(0); off < f.Size; off += maxMergedFile {
		piece := buf[:min(f.Size-off, maxMergedFile)]
		clear(piece)
		if !c.readAt(s, f, off, piece) {
			return sum, false
		}
		h.Write(piece)
	}
	h.Sum(sum[:0])
	c.digests[f.contentID()] = sum
	return sum, true
}

// readAt fills dst with a range that lies within the file, and reports whether that succeeded.
// dst must be zeroed, because holes are skipped.
func (c *Contents) readAt(s side, f *File, off uint64, dst []byte) bool {
	c.read += uint64(len(dst))
	err := c.readPieces(s.piecesOf(f, Range{off, off + uint64(len(dst))}), dst)
	if !errors.Is(err, ErrVanished) {
		s.store.fail(err)
	}
	return err == nil && !s.store.failed()
}

// piece is the part of an extent that lies within a range. Its offset counts from the start of that range.
type piece struct {
	meta.Extent
	block meta.BlockRef
}

// piecesOf returns where a range of a stored file has its data.
func (s side) piecesOf(f *File, r Range) (pieces []piece) {
	_, version, ino := s.locate(f.Ino)
	for at := r.From; at < r.To && !s.store.failed(); {
		m, err := version.ReadMap(&meta.ReadMap{Ino: ino, Off: at, Len: r.To - at})
		if err != nil {
			s.store.fail(err)
			return nil
		}
		for _, e := range m.Extents {
			lo, hi := max(e.Off, at), min(e.Off+uint64(e.Len), r.To)
			if lo >= hi {
				continue
			}
			p := piece{Extent: e}
			p.Off, p.Len = lo-r.From, uint32(hi-lo)
			if e.Kind == meta.ExtentInline {
				p.Inline = e.Inline[lo-e.Off:][:p.Len]
			} else {
				p.BlockOff += uint32(lo - e.Off)
				p.block = m.Blocks[slices.IndexFunc(m.Blocks, func(b meta.BlockRef) bool { return b.ID == e.Block })]
			}
			pieces = append(pieces, p)
		}
		at = m.Covered
	}
	return pieces
}

// readPieces leaves the holes in dst as they are.
func (c *Contents) readPieces(pieces []piece, dst []byte) error {
	for _, p := range pieces {
		if p.Kind == meta.ExtentInline {
			copy(dst[p.Off:], p.Inline)
		} else if err := c.blocks.ReadBlock(p.block, p.BlockOff, dst[p.Off:][:p.Len]); err != nil {
			return err
		}
	}
	return nil
}
