package twins

import (
	"errors"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/rangeset"
)

// Stores returns the ranges of pages that differ from their twins, in order. A page without a twin counts as a whole.
// current is what the file has in the same place, and read fills a page from pieces.
func Stores(pages, current []byte, twins []*Twin, read func([]core.Piece, []byte) error) (runs []rangeset.Range, err error) {
	add := func(off, end int) {
		if last := len(runs) - 1; last >= 0 && runs[last].End == uint64(off) {
			runs[last].End = uint64(end)
		} else {
			runs = append(runs, rangeset.Range{Off: uint64(off), End: uint64(end)})
		}
	}
	for i, hash := range Hashes(len(current), current) {
		off, end := i*PageSize, min((i+1)*PageSize, len(pages), len(current))
		if off >= end {
			break
		}
		base := current[off:end]
		switch t := twins[i]; {
		case t == nil:
			add(off, end)
			continue
		case t.Hash == hash:
		case t.Pieces == nil:
			return nil, errors.New("another writer has changed the page, and its earlier content is unknown")
		default:
			base = make([]byte, PageSize)
			if err := read(t.Pieces, base); err != nil {
				return nil, err
			}
		}
		for at := off; at < end; at++ {
			if pages[at] != base[at-off] {
				add(at, at+1)
			}
		}
	}
	return runs, nil
}
