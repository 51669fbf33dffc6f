// Package rangeset is a set of byte offsets, stored as ranges.
package rangeset

import "github.com/tidwall/btree"

// Range is the offsets from Off to below End.
type Range struct{ Off, End uint64 }

// Set keeps its ranges disjoint, and merges those that touch. The zero value is empty.
type Set struct {
	byEnd btree.Map[uint64, uint64]
}

// Len returns the number of ranges.
func (s *Set) Len() int { return s.byEnd.Len() }

// First returns the lowest range.
func (s *Set) First() (Range, bool) {
	end, off, ok := s.byEnd.Min()
	return Range{off, end}, ok
}

// touching returns the ranges that overlap or adjoin r, in order.
func (s *Set) touching(r Range) (found []Range) {
	if r.Off >= r.End {
		return nil
	}
	s.byEnd.Ascend(r.Off, func(end, off uint64) bool {
		if off <= r.End {
			found = append(found, Range{off, end})
		}
		return end < r.End
	})
	return found
}

func (s *Set) insert(r Range) {
	if r.Off < r.End {
		s.byEnd.Set(r.End, r.Off)
	}
}

// Add adds r.
func (s *Set) Add(r Range) {
	for _, t := range s.touching(r) {
		s.byEnd.Delete(t.End)
		r = Range{min(r.Off, t.Off), max(r.End, t.End)}
	}
	s.insert(r)
}

// Remove removes r, and reports whether any of it was in the set.
func (s *Set) Remove(r Range) (changed bool) {
	for _, t := range s.touching(r) {
		if t.Off < r.End && r.Off < t.End {
			s.byEnd.Delete(t.End)
			s.insert(Range{t.Off, r.Off})
			s.insert(Range{r.End, t.End})
			changed = true
		}
	}
	return changed
}

// Within returns the parts of r that are in the set, in order.
func (s *Set) Within(r Range) (parts []Range) {
	for _, t := range s.touching(r) {
		if t.Off < r.End && r.Off < t.End {
			parts = append(parts, Range{max(r.Off, t.Off), min(r.End, t.End)})
		}
	}
	return parts
}

// Gaps returns the parts of r that are not in the set, in order.
func (s *Set) Gaps(r Range) (gaps []Range) {
	for _, part := range append(s.Within(r), Range{r.End, r.End}) {
		if r.Off < part.Off {
			gaps = append(gaps, Range{r.Off, part.Off})
		}
		r.Off = part.End
	}
	return gaps
}
