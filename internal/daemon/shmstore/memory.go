package shmstore

import (
	"golang.org/x/sys/unix"
)

const (
	// MemorySize is the length of a Memory.
	MemorySize = 1 << maxClass
	memoryAt   = segmentSize - MemorySize
	// prepareStep is a multiple of every page size.
	prepareStep = 256 << 10
	// madvPopulateWrite is MADV_POPULATE_WRITE. Only Linux has stores.
	madvPopulateWrite = 23
)

// Memory is page-aligned space that belongs to a record. Its user writes it in place, outside of
// transactions. Other records say which of the bytes are valid. It stays mapped until Free,
// even if the store is closed. It is not safe for concurrent use.
type Memory struct {
	store   *Store
	segment *segment // has no other record
	ref     Ref
}

// Reserve adds a record of a few bytes, with a Memory of
// arbitrary content. It returns nil if the store is nil, closed or broken.
func (s *Store) Reserve(kind Kind, data []byte) (m *Memory) {
	s.Update(func(tx *Tx) {
		ref, sl := tx.allocate(maxClass)
		if sl == nil {
			return
		}
		sl.fill(tx.number, kind, data, nil)
		m = &Memory{s, s.segments[ref.segment], ref}
		m.segment.reserved = true
	})
	return m
}

// MemoryOf returns the bytes that a previous process has reserved with a record. They are valid until it is deleted.
func (s *Store) MemoryOf(ref Ref) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.segments[ref.segment].mem[memoryAt:]
}

// Bytes returns the memory.
func (m *Memory) Bytes() *[MemorySize]byte { return (*[MemorySize]byte)(m.segment.mem[memoryAt:]) }

// Prepare allocates the pages of the first n bytes, which is cheaper than a fault for each.
func (m *Memory) Prepare(n int) {
	if seg, end := m.segment, memoryAt+n; end > seg.prepared {
		end = min((end+prepareStep-1)&^(prepareStep-1), segmentSize)
		_ = unix.Madvise(seg.mem[seg.prepared:end], madvPopulateWrite) // otherwise the pages fault
		seg.prepared = end
	}
}

// Free deletes the record. After Close it leaves the record to the next process.
func (m *Memory) Free() {
	closed := true
	m.store.Update(func(tx *Tx) {
		closed, m.segment.reserved = false, false
		tx.Delete(m.ref)
	})
	if closed {
		_ = unix.Munmap(m.segment.mem) // fails only for memory that is not mapped
	}
}
