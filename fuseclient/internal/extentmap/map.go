package extentmap

import (
	"bytes"
	"container/list"

	"github.com/tidwall/btree"

	"agentdrive/metaserver/meta"
)

// Memory accounting, in bytes.
const (
	mapCost   = 512
	rangeCost = 224 // with its block reference
	// MaxInline bounds the inline data of one map. Beyond it, older data is dropped.
	MaxInline = 1 << 20
)

// Map holds the known ranges of one file. It may have gaps.
type Map struct {
	// Version is a content version that no range is older than.
	Version uint64

	ino    meta.Ino
	elem   *list.Element
	ranges btree.Map[uint64, Range] // by End
	inline int                      // bytes in ranges
}

func (m *Map) cost() int { return mapCost + rangeCost*m.ranges.Len() + m.inline }

// overlapping returns the ranges that overlap [lo, hi), in order.
func (m *Map) overlapping(lo, hi uint64) (out []Range) {
	m.ranges.Ascend(lo+1, func(_ uint64, r Range) bool {
		if r.Off < hi {
			out = append(out, r)
		}
		return r.End < hi
	})
	return out
}

// Lookup returns the ranges of [lo, hi), if all of it is known.
func (m *Map) Lookup(lo, hi uint64) ([]Range, bool) {
	if lo >= hi {
		return nil, true
	}
	out, pos := m.overlapping(lo, hi), lo
	for i, r := range out {
		if r.Off > pos {
			return nil, false
		}
		out[i] = r.clip(lo, hi)
		pos = r.End
	}
	return out, pos >= hi
}

func (m *Map) insert(r Range) {
	if m.inline += len(r.Inline); m.inline > MaxInline {
		for _, old := range m.ranges.Values() {
			if old.Inline != nil {
				m.remove(old)
			}
		}
	}
	m.ranges.Set(r.End, r)
}

func (m *Map) remove(r Range) {
	m.ranges.Delete(r.End)
	m.inline -= len(r.Inline)
}

// set replaces what is known of r's bytes.
func (m *Map) set(r Range) {
	keep := func(rest Range) {
		rest.Inline = bytes.Clone(rest.Inline) // so that its cost is its length
		m.insert(rest)
	}
	for _, old := range m.overlapping(r.Off, r.End) {
		m.remove(old)
		if old.Off < r.Off {
			keep(old.clip(old.Off, r.Off))
		}
		if old.End > r.End {
			keep(old.clip(r.End, old.End))
		}
	}
	m.insert(r)
}

// fill adds the parts of r that are not known yet.
func (m *Map) fill(r Range) {
	pos := r.Off
	for _, known := range m.overlapping(r.Off, r.End) {
		if known.Off > pos {
			m.insert(r.clip(pos, known.Off).detached())
		}
		pos = known.End
	}
	if pos < r.End {
		m.insert(r.clip(pos, r.End).detached())
	}
}
