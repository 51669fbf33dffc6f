package writelog

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rangeset"
)

// End returns the last record to replay. held has the positions that members listed
// after they were sealed, in any order.
//
// A flush returns only when every member has its record. So one sealed member that still
// has the log knows all flushes, and prevents further ones. errs.Corrupt: there is none, and
// the result is the last record before the gap.
func (d Descriptor) End(held []chunk.LogPosition) (chunk.LogPosition, error) {
	next := d.Folded
	for _, p := range slices.Sorted(slices.Values(held)) {
		if p == next {
			next++
		} else if p > next && p < d.Folded.NextLog() {
			return next - 1, errs.E("", errs.Corrupt, fmt.Sprintf("record %v is missing", next), nil)
		}
	}
	if next == d.Folded {
		return 0, errs.E("", errs.Corrupt, "its records are missing", nil)
	}
	return next - 1, nil
}

// Flatten returns disjoint changes, by offset, with the effect of the given sequence.
// They can be applied in any order, and again after an interruption.
func Flatten(changes []Change) (flat []Change) {
	var overwritten rangeset.Set
	for _, c := range slices.Backward(changes) {
		whole := rangeset.Range{Off: c.Off, End: c.Off + c.Len}
		for _, r := range overwritten.Gaps(whole) {
			part := Change{Off: r.Off, Len: r.End - r.Off}
			if c.Data != nil {
				part.Data = c.Data[r.Off-c.Off : r.End-c.Off]
			}
			flat = append(flat, part)
		}
		overwritten.Add(whole)
	}
	slices.SortFunc(flat, func(a, b Change) int { return cmp.Compare(a.Off, b.Off) })
	return flat
}
