package compactor

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

const (
	// maxRanges bounds an inodeRanges, to about 100 KiB.
	maxRanges = 4096
	// nearby inode numbers share a range.
	nearby = 16
)

// inodeRange has files that wait for packing, perhaps among others.
type inodeRange struct {
	first, last meta.Ino
	since       int64 // their earliest change, in Unix nanoseconds
}

// absorb extends r by next, if that starts in r or at most gap after it.
func (r *inodeRange) absorb(next inodeRange, gap meta.Ino) bool {
	if next.first < r.first || next.first > r.last && next.first-r.last > gap {
		return false
	}
	r.last, r.since = max(r.last, next.last), min(r.since, next.since)
	return true
}

// inodeRanges is a set of files in bounded memory. Files that were created together have
// consecutive numbers. With too many ranges, it also includes the files between some of them.
type inodeRanges []inodeRange

func (s inodeRanges) with(r inodeRange) inodeRanges {
	if len(s) > 0 && s[len(s)-1].absorb(r, nearby) {
		return s
	}
	if len(s) >= maxRanges {
		s = s.joined()
	}
	return append(s, r)
}

// joined sorts the ranges, and joins the closest until they are disjoint and at most half of
// maxRanges. It reuses s.
func (s inodeRanges) joined() inodeRanges {
	slices.SortFunc(s, func(a, b inodeRange) int { return cmp.Compare(a.first, b.first) })
	for gap := meta.Ino(nearby); ; gap *= 8 {
		out := s[:0]
		for _, r := range s {
			if len(out) == 0 || !out[len(out)-1].absorb(r, gap) {
				out = append(out, r)
			}
		}
		if s = out; len(s) <= maxRanges/2 {
			return s
		}
	}
}
