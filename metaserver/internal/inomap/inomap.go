// Package inomap is a map by inode number for the plans of large merges.
//
// A plan visits the files of a directory together, and their numbers are neighbours. Go's map scatters
// them, so with 200,000 files each access misses the processor's caches. This map keeps neighbours in one page.
package inomap

import "agentdrive/metaserver/meta"

// pageSize is small, because a directory with a few files may have a range of numbers to itself.
const pageSize = 32

// Map gives each inode number a value, which is zero until it is set. The zero Map is ready for use.
type Map[V comparable] struct {
	pages map[meta.Ino]*[pageSize]V // by their first number
}

// Get returns the value of a number.
func (m *Map[V]) Get(ino meta.Ino) (value V) {
	if page := m.pages[ino-ino%pageSize]; page != nil {
		return page[ino%pageSize]
	}
	return value
}

// Set replaces the value of a number.
func (m *Map[V]) Set(ino meta.Ino, value V) {
	page := m.pages[ino-ino%pageSize]
	if page == nil {
		if m.pages == nil {
			m.pages = map[meta.Ino]*[pageSize]V{}
		}
		page = new([pageSize]V)
		m.pages[ino-ino%pageSize] = page
	}
	page[ino%pageSize] = value
}

// ClearIf calls match for each number that has a value, in any order, and sets the value to zero if the result is true.
func (m *Map[V]) ClearIf(match func(meta.Ino) bool) {
	var zero V
	for first, page := range m.pages {
		for i := range page {
			if page[i] != zero && match(first+meta.Ino(i)) {
				page[i] = zero
			}
		}
	}
}
