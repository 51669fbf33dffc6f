// Package shmstore keeps a set of records in a memfd, so that they outlive the
// process as long as another one has the descriptor open. Changes are atomic: a
// process that is killed leaves the state of its last complete transaction.
//
// The file is a header page followed by segments. A segment is an array of slots of
// one size. Each slot has the numbers of the transactions that created and deleted
// its record, and the header has the number of the last committed one. The memory
// of a segment that stays empty is returned to the system.
package shmstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// Layout of the header, in native byte order.
const (
	headerSize  = 64 << 10 // a multiple of every page size
	magic       = 0x31524f5453444741
	magicAt     = 0
	versionAt   = 8
	committedAt = 16
	brokenAt    = 24
)

// trimAfter is how long a segment is empty before its memory is freed.
const trimAfter = 2 * time.Second

// Kind is the type of a record. Its meaning is up to the user; it is never 0.
type Kind uint8

// Ref locates a record. The zero value refers to none.
type Ref struct{ segment, offset uint32 }

// Store is safe for concurrent use by one process. A nil Store keeps nothing.
type Store struct {
	mu        sync.Mutex // guards everything; leaf
	file      *os.File
	header    []byte // nil once closed
	segments  []*segment
	available [maxClass + 1][]*segment // by class, those with a free slot; class 0: unused ones
	tx        Tx
	trimmer   *time.Timer
	onFailure func(error)
}

// Create makes an empty store. version is that of the user's record formats.
// onFailure is called once if a record cannot be stored; Open refuses the store then.
func Create(version uint64, onFailure func(error)) (*Store, error) {
	fd, err := sys.MemoryFile("agentdrive-state")
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	s := &Store{file: os.NewFile(uintptr(fd), "state"), onFailure: onFailure}
	if s.header, err = s.extend(0, headerSize); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	store(s.header, versionAt, version)
	store(s.header, magicAt, magic)
	return s, nil
}

// Open continues a store whose last user has ended. It takes over file.
func Open(file *os.File, version uint64, onFailure func(error)) (*Store, error) {
	s := &Store{file: file, onFailure: onFailure}
	if err := s.load(version); err != nil {
		return nil, errors.Join(errs.E("shmstore.open", errs.KindOf(err), "", err), s.Close())
	}
	return s, nil
}

func (s *Store) load(version uint64) error {
	info, err := s.file.Stat()
	if err != nil {
		return err
	}
	if info.Size() < headerSize || (info.Size()-headerSize)%segmentSize != 0 {
		return errs.E("", errs.Corrupt, fmt.Sprintf("invalid size %d", info.Size()), nil)
	}
	if s.header, err = s.mmap(0, headerSize); err != nil {
		return err
	}
	switch v := load(s.header, versionAt); {
	case load(s.header, magicAt) != magic:
		return errs.E("", errs.Corrupt, "invalid header", nil)
	case v != version:
		return errs.E("", errs.Version, fmt.Sprintf("the state has version %d, but this binary uses %d", v, version), nil)
	case load(s.header, brokenAt) != 0:
		return errs.E("", errs.Corrupt, "the previous process could not record all of its state", nil)
	}
	for at := int64(headerSize); at < info.Size(); at += segmentSize {
		mem, err := s.mmap(at, segmentSize)
		if err != nil {
			return err
		}
		seg := s.addSegment(mem)
		if err := seg.recover(load(s.header, committedAt)); err != nil {
			return err
		}
		if !seg.full() {
			s.available[seg.class] = append(s.available[seg.class], seg)
		}
	}
	s.scheduleTrim()
	return nil
}

func (s *Store) mmap(at int64, size int) ([]byte, error) {
	mem, err := unix.Mmap(int(s.file.Fd()), at, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	return mem, os.NewSyscallError("mmap", err)
}

func (s *Store) extend(at int64, size int) ([]byte, error) {
	if err := s.file.Truncate(at + int64(size)); err != nil {
		return nil, err
	}
	return s.mmap(at, size)
}

func (s *Store) addSegment(mem []byte) *segment {
	seg := &segment{index: uint32(len(s.segments)), mem: mem}
	s.segments = append(s.segments, seg)
	return seg
}

// File is the memfd. It stays the store's.
func (s *Store) File() *os.File { return s.file }

// Close unmaps the store. Later changes are ignored.
func (s *Store) Close() error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	for _, seg := range s.segments {
		if !seg.reserved {
			err = errors.Join(err, unix.Munmap(seg.mem))
		}
	}
	if s.header != nil {
		err = errors.Join(err, unix.Munmap(s.header))
	}
	s.header, s.segments = nil, nil
	return errors.Join(err, s.file.Close())
}

// Scan calls fn for each record, in no particular order. data is valid during the
// call, and fn must not use the store.
func (s *Store) Scan(fn func(ref Ref, kind Kind, data []byte) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, seg := range s.segments {
		for at := uint32(firstSlot); at < seg.end; at += slotSize(seg.class) {
			if sl := seg.slot(at); sl.live() {
				if err := fn(Ref{seg.index, at}, sl.kind(), sl.data()); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// Tx is a transaction. It is valid during the call of Update.
type Tx struct {
	store   *Store
	number  uint64
	deleted []Ref
}

// Update runs fn and commits its changes.
func (s *Store) Update(fn func(*Tx)) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.header == nil {
		return
	}
	s.tx = Tx{store: s, number: load(s.header, committedAt) + 1, deleted: s.tx.deleted[:0]}
	fn(&s.tx)
	store(s.header, committedAt, s.tx.number)
	for _, ref := range s.tx.deleted {
		seg := s.segments[ref.segment]
		if seg.full() {
			s.available[seg.class] = append(s.available[seg.class], seg)
		}
		seg.release(ref.offset)
		if seg.live == 0 {
			s.scheduleTrim()
		}
	}
}

// Put adds a record that consists of head and tail.
func (tx *Tx) Put(kind Kind, head, tail []byte) Ref {
	ref, sl := tx.allocate(classOf(len(head) + len(tail)))
	if sl != nil {
		sl.fill(tx.number, kind, head, tail)
	}
	return ref
}

// allocate returns a free slot. If there is none, it marks the store as broken.
func (tx *Tx) allocate(class uint8) (Ref, slot) {
	s := tx.store
	seg, err := s.segmentFor(class)
	if err != nil {
		if load(s.header, brokenAt) == 0 {
			store(s.header, brokenAt, 1)
			s.onFailure(err)
		}
		return Ref{}, nil
	}
	at := seg.allocate()
	if seg.full() {
		s.available[class] = s.available[class][:len(s.available[class])-1]
	}
	return Ref{seg.index, at}, seg.slot(at)
}

// Delete removes a record. It ignores the zero Ref.
func (tx *Tx) Delete(ref Ref) {
	if ref != (Ref{}) {
		store(tx.store.segments[ref.segment].slot(ref.offset), deletedAt, tx.number)
		tx.deleted = append(tx.deleted, ref)
	}
}

// Replace deletes the record at *ref, if any, and puts a new one there, in one
// transaction. With nil data it only deletes.
func (s *Store) Replace(ref *Ref, kind Kind, data []byte) {
	s.Update(func(tx *Tx) { tx.Replace(ref, kind, data) })
}

// Replace is Store.Replace within a transaction.
func (tx *Tx) Replace(ref *Ref, kind Kind, data []byte) {
	tx.Delete(*ref)
	*ref = (Ref{})
	if data != nil {
		*ref = tx.Put(kind, data, nil)
	}
}

// segmentFor returns the last available segment of a class, adding one if needed.
func (s *Store) segmentFor(class uint8) (*segment, error) {
	if class > maxClass {
		return nil, errs.E("shmstore.put", errs.Invalid, "record too large", nil)
	}
	if list := s.available[class]; len(list) > 0 {
		return list[len(list)-1], nil
	}
	var seg *segment
	if unused := s.available[0]; len(unused) > 0 {
		seg, s.available[0] = unused[len(unused)-1], unused[:len(unused)-1]
	} else {
		mem, err := s.extend(headerSize+int64(len(s.segments))*segmentSize, segmentSize)
		if err != nil {
			return nil, err
		}
		seg = s.addSegment(mem)
	}
	seg.assign(class)
	s.available[class] = append(s.available[class], seg)
	return seg, nil
}

func (s *Store) scheduleTrim() {
	if s.trimmer == nil {
		s.trimmer = time.AfterFunc(trimAfter, s.trim)
	}
}

// trim frees the segments that have been empty since its last run.
func (s *Store) trim() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trimmer = nil
	for _, seg := range s.segments {
		switch class := seg.class; {
		case class == 0 || seg.live > 0:
		case seg.recentlyUsed:
			seg.recentlyUsed = false
			s.scheduleTrim()
		case seg.discard() == nil:
			s.available[class] = slices.DeleteFunc(s.available[class], func(x *segment) bool { return x == seg })
			s.available[0] = append(s.available[0], seg)
		}
	}
}

// load and store access an aligned word. They keep the compiler from reordering the
// writes that decide whether a record exists.
func load(mem []byte, at int) uint64 { return atomic.LoadUint64((*uint64)(unsafe.Pointer(&mem[at]))) }

func store(mem []byte, at int, v uint64) { atomic.StoreUint64((*uint64)(unsafe.Pointer(&mem[at])), v) }

var native = binary.NativeEndian
