// Package twins remembers what the kernel was given for each page that a mapping can change: the page's twin.
//
// The kernel writes back whole pages. Only the bytes that differ from the twin are stores of
// the mapping; the others may have been overwritten since, by write(2) or by another mount.
//
// A twin is usually no copy. Stored blocks are immutable, so it refers to those that the page was read
// from. It also has a hash, which shows without those blocks that nobody else has changed the page.
package twins

import (
	"bytes"
	"os"
	"slices"

	"github.com/cespare/xxhash/v2"

	"agentdrive/fuseclient/core"
)

// PageSize is the unit in which the kernel reads and writes mappings.
var PageSize = os.Getpagesize()

var zeros = make([]byte, PageSize)

// Twin is the content of one page, with zeros after the end of the file.
type Twin struct {
	Hash   uint64
	Pieces []core.Piece // nil if only the hash is known
}

// Hashes returns a hash for each page of length bytes that begin with the parts, and end with zeros.
func Hashes(length int, parts ...[]byte) []uint64 {
	hashes := make([]uint64, (length+PageSize-1)/PageSize)
	var digest xxhash.Digest
	var part []byte
	for i := range hashes {
		digest.Reset()
		for missing := PageSize; missing > 0; {
			if len(part) == 0 && len(parts) == 0 {
				part = zeros
			} else if len(part) == 0 {
				part, parts = parts[0], parts[1:]
			}
			n, _ := digest.Write(part[:min(missing, len(part))]) // it never fails
			part, missing = part[n:], missing-n
		}
		hashes[i] = digest.Sum64()
	}
	return hashes
}

// pageOf returns the pieces of a page, counted from the first piece. A hole fills what the pieces do not cover.
func pageOf(pieces []core.Piece, page int) (out []core.Piece) {
	skip, missing := uint32(page*PageSize), uint32(PageSize)
	for _, p := range pieces {
		if skip >= p.Len {
			skip -= p.Len
			continue
		}
		p.Len = min(p.Len-skip, missing)
		if p.Block != nil {
			p.BlockOff += skip
		} else if p.Data != nil {
			p.Data = p.Data[skip : skip+p.Len]
		}
		out, skip = append(out, p), 0
		if missing -= p.Len; missing == 0 {
			return out
		}
	}
	return append(out, core.Piece{Len: missing})
}

// AreCurrent reports whether a file's pieces are evidently those of the twins, without reading any block. A nil twin matches any page.
func AreCurrent(twins []*Twin, file []core.Piece) bool {
	for i, t := range twins {
		if t != nil && !slices.EqualFunc(t.Pieces, pageOf(file, i), isSamePiece) {
			return false
		}
	}
	return true
}

func isSamePiece(a, b core.Piece) bool {
	if a.Block != nil && b.Block != nil {
		return a.Len == b.Len && a.Block.ID == b.Block.ID && a.BlockOff == b.BlockOff
	}
	return a.Len == b.Len && a.Block == b.Block && bytes.Equal(a.Data, b.Data)
}
