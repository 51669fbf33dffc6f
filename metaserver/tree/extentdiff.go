package tree

import (
	"cmp"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/internal/record"
)

// extentDiff has the extents of two files whose keys may differ, each side in key order. The files share all other extents.
type extentDiff struct{ ours, theirs []extent }

// diffExtents compares the file a of ours with the file b of theirs, at the cost of the changes between the two versions.
// It returns nil if the caller must walk both lists of extents: because these have different keys, or have dead
// extents, or because the walk is cheaper.
func diffExtents(ours *version, a *inode, theirs *version, b *inode) (*extentDiff, error) {
	if a.Content != b.Content || a.Trim != (trim{}) || b.Trim != (trim{}) || b.Extents <= extentsPerChange {
		return nil, nil
	}
	keys, ok, err := layers.FewChanges(layered(theirs.v), layered(ours.v), key(prefixExtent, uint64(ours.Layer), a.Content), b.Extents/extentsPerChange)
	if !ok {
		return nil, err
	}
	d := new(extentDiff)
	for _, k := range keys {
		if d.ours, err = ours.appendExtent(d.ours, a.Content, keyInt(k, 2)); err != nil {
			return nil, err
		}
		if d.theirs, err = theirs.appendExtent(d.theirs, b.Content, keyInt(k, 2)); err != nil {
			return nil, err
		}
	}
	if a.Extents-uint64(len(d.ours)) != b.Extents-uint64(len(d.theirs)) || a.Bytes-bytesIn(d.ours) != b.Bytes-bytesIn(d.theirs) {
		return nil, fail("tree.merge", errs.Corrupt, "the changed extents of inode %d do not add up to its totals", a.Ino)
	}
	return d, nil
}

// extentsPerChange is how many extents a walk passes in the time that looking up one changed key takes.
const extentsPerChange = 8

// appendExtent appends the extent with a certain last byte, if there is one.
func (s *version) appendExtent(list []extent, content, last uint64) ([]extent, error) {
	k := s.extentKey(content, last)
	val, ok, err := s.v.Get(k)
	if err != nil || !ok {
		return list, err
	}
	e, err := decodeExtent(k, val)
	return append(list, e), err
}

func bytesIn(list []extent) (sum uint64) {
	for i := range list {
		sum += uint64(list[i].Len)
	}
	return sum
}

// ChangedRanges implements planner.Family.
func (f *family) ChangedRanges(ours layers.Point, a *record.Inode, theirs layers.Point, b *record.Inode) (ranges []planner.Range, _ error) {
	d, err := diffExtents(f.version(ours), a, f.version(theirs), b)
	if d == nil {
		return []planner.Range{{To: a.Size}}, err
	}
	all := append(d.ours, d.theirs...)
	slices.SortFunc(all, func(x, y extent) int { return cmp.Compare(x.Off, y.Off) })
	for _, e := range all {
		if last := len(ranges) - 1; last >= 0 && e.Off <= ranges[last].To {
			ranges[last].To = max(ranges[last].To, e.end())
		} else {
			ranges = append(ranges, planner.Range{From: e.Off, To: e.end()})
		}
	}
	return ranges, nil
}
