package tree

import (
	"cmp"
	"crypto/sha256"

	"agentdrive/metaserver/meta"
)

// Limits on the contents that one merge handles. A file beyond them is a conflict.
const (
	maxMergedFile   = meta.MaxReadFile // a file that is held in memory
	maxKeptBytes    = 128 << 20        // all files that a MergeContents remembers
	maxWrittenBytes = 64 << 20         // all new contents of a plan
	maxComparedFile = 1 << 30          // a file that is only compared
	maxReadBytes    = 16 << 30         // all reads
)

// BlockReader gives a merge the data that is on chunk servers or in the cold tier.
type BlockReader interface {
	ReadBlock(b meta.BlockRef, off uint32, dst []byte) error
}

// MergeContents reads files for a merge, and remembers the results by the identity of their
// content. A second plan of the same merge thus reads only what has been written since.
// It serves one family, and one plan at a time.
type MergeContents struct {
	blocks     BlockReader
	files      map[contentID][]byte
	digests    map[contentID][sha256.Size]byte
	kept, read uint64 // bytes
}

// NewMergeContents returns one that has read nothing.
func NewMergeContents(blocks BlockReader) *MergeContents {
	return &MergeContents{blocks: blocks, files: map[contentID][]byte{}, digests: map[contentID][sha256.Size]byte{}}
}

type contentID struct {
	stamp contentStamp
	size  uint64
}

func (f *comparedFile) contentID() contentID { return contentID{f.content(), f.Size} }

func (f *comparedFile) isRegular() bool { return f != nil && f.IsRegular() }

// bytes returns the content of a file of s, which the caller must not change. ok is false if
// it is missing, not a regular file or beyond the limits, or if c is nil.
func (c *MergeContents) bytes(s side, f *comparedFile) (data []byte, ok bool, err error) {
	if c == nil || !f.isRegular() || f.Size > maxMergedFile {
		return nil, false, nil
	}
	if f.Written == unwritten {
		return f.data, true, nil
	}
	if data, ok := c.files[f.contentID()]; ok {
		return data, true, nil
	}
	if c.read+f.Size > maxReadBytes {
		return nil, false, nil
	}
	data = make([]byte, f.Size)
	if err := c.readAt(s, f, 0, data); err != nil {
		return nil, false, err
	}
	if c.kept+f.Size <= maxKeptBytes {
		c.files[f.contentID()], c.kept = data, c.kept+f.Size
	}
	return data, true, nil
}

// equal reports whether a of one side and b of another are known to have the same type and content.
func (c *MergeContents) equal(sa side, a *comparedFile, sb side, b *comparedFile) (bool, error) {
	if a == nil || b == nil {
		return a == b, nil
	}
	if same := sameContent(&a.inode, &b.inode); same || c == nil || !a.IsRegular() || !b.IsRegular() || a.Size != b.Size {
		return same, nil
	}
	x, knownA, errA := c.digest(sa, a)
	y, knownB, errB := c.digest(sb, b)
	return knownA && knownB && x == y, cmp.Or(errA, errB)
}

func (c *MergeContents) digest(s side, f *comparedFile) (sum [sha256.Size]byte, ok bool, _ error) {
	if f.Written == unwritten {
		return sha256.Sum256(f.data), true, nil
	}
	if sum, ok := c.digests[f.contentID()]; ok || f.Size > maxComparedFile || c.read+f.Size > maxReadBytes {
		return sum, ok, nil
	}
	h, buf := sha256.New(), make([]byte, min(f.Size, maxMergedFile))
	for off := uint64(0); off < f.Size; off += maxMergedFile {
		piece := buf[:min(f.Size-off, maxMergedFile)]
		clear(piece)
		if err := c.readAt(s, f, off, piece); err != nil {
			return sum, false, err
		}
		h.Write(piece)
	}
	h.Sum(sum[:0])
	c.digests[f.contentID()] = sum
	return sum, true, nil
}

// readAt fills dst, which is zeroed and lies within the file.
func (c *MergeContents) readAt(s side, f *comparedFile, off uint64, dst []byte) error {
	c.read += uint64(len(dst))
	s, ino := s.locate(f.Ino)
	for at, end := off, off+uint64(len(dst)); at < end; {
		res, err := s.Read(s.raw, &meta.ReadMap{Ino: ino, Off: at, Len: end - at})
		if err != nil {
			return err
		}
		m := res.(*meta.MapResult)
		for _, e := range m.Extents {
			lo, hi := max(e.Off, at), min(e.Off+uint64(e.Len), end)
			if lo >= hi {
				continue
			}
			if err := c.readExtent(m, e, uint32(lo-e.Off), dst[lo-off:hi-off]); err != nil {
				return err
			}
		}
		at = m.Covered
	}
	return nil
}

func (c *MergeContents) readExtent(m *meta.MapResult, e meta.Extent, skip uint32, dst []byte) error {
	if e.Kind == meta.ExtentInline {
		copy(dst, e.Inline[skip:])
		return nil
	}
	var block meta.BlockRef
	for _, b := range m.Blocks {
		if b.ID == e.Block {
			block = b
		}
	}
	return c.blocks.ReadBlock(block, e.BlockOff+skip, dst)
}
