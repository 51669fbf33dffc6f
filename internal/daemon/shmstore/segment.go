package shmstore

import (
	"fmt"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// A segment begins with its class, which determines the size of its slots.
const (
	segmentSize = 4<<20 + 64<<10
	firstSlot   = 64
	minClass    = 6
	maxClass    = 22
)

// Layout of a slot.
const (
	createdAt = 0 // transaction; 0 if it was never committed
	deletedAt = 8 // transaction, or 0
	lengthAt  = 16
	kindAt    = 20 // 0 if the slot was never used
	dataAt    = 24
)

// slotSize leaves space in large slots for a power of two and a short head.
func slotSize(class uint8) uint32 {
	if class >= 12 {
		return 1<<class + 256
	}
	return 1 << class
}

func classOf(length int) uint8 {
	class := uint8(minClass)
	for class <= maxClass && int(slotSize(class)) < dataAt+length {
		class++
	}
	return class
}

type segment struct {
	index        uint32
	mem          []byte
	class        uint8    // 0: unused
	end          uint32   // of the slots that were ever used
	free         []uint32 // offsets below end
	live         int
	recentlyUsed bool
	reserved     bool // by a Memory
	prepared     int  // see Memory.Prepare
}

func (s *segment) assign(class uint8) {
	s.class, s.end = class, firstSlot
	store(s.mem, 0, uint64(class))
}

func (s *segment) slot(at uint32) slot { return s.mem[at : at+slotSize(s.class)] }

func (s *segment) full() bool {
	return s.class != 0 && len(s.free) == 0 && s.end+slotSize(s.class) > segmentSize
}

func (s *segment) allocate() (at uint32) {
	s.live++
	s.recentlyUsed = true
	if n := len(s.free); n > 0 {
		at, s.free = s.free[n-1], s.free[:n-1]
		return at
	}
	at = s.end
	s.end += slotSize(s.class)
	return at
}

func (s *segment) release(at uint32) {
	s.live--
	s.free = append(s.free, at)
}

// discard frees the memory of an empty segment, which then reads as zeros.
func (s *segment) discard() error {
	err := unix.Madvise(s.mem, sys.MadvRemove)
	if err == nil {
		*s = segment{index: s.index, mem: s.mem}
	}
	return err
}

// recover rolls back what was not committed, and finds the free slots.
func (s *segment) recover(committed uint64) error {
	class := load(s.mem, 0)
	if class == 0 {
		return s.discard() // an earlier attempt may have been interrupted
	}
	if class < minClass || class > maxClass {
		return errs.E("", errs.Corrupt, fmt.Sprintf("segment %d has class %d", s.index, class), nil)
	}
	s.class = uint8(class)
	size := slotSize(s.class)
	for s.end = firstSlot; s.end+size <= segmentSize && s.slot(s.end).kind() != 0; s.end += size {
		sl := s.slot(s.end)
		if load(sl, createdAt) > committed {
			store(sl, createdAt, 0)
		}
		if load(sl, deletedAt) > committed {
			store(sl, deletedAt, 0)
		}
		switch {
		case !sl.live():
			s.free = append(s.free, s.end)
		case native.Uint32(sl[lengthAt:]) > size-dataAt:
			return errs.E("", errs.Corrupt, fmt.Sprintf("segment %d has a record that exceeds its slot", s.index), nil)
		default:
			s.live++
		}
	}
	// A transaction that was killed may have begun to use the next slot.
	if s.end+size <= segmentSize {
		store(s.slot(s.end), createdAt, 0)
	}
	return nil
}

type slot []byte

func (s slot) kind() Kind { return Kind(s[kindAt]) }

func (s slot) live() bool { return load(s, createdAt) != 0 && load(s, deletedAt) == 0 }

func (s slot) data() []byte { return s[dataAt : dataAt+native.Uint32(s[lengthAt:])] }

func (s slot) fill(tx uint64, kind Kind, head, tail []byte) {
	store(s, createdAt, tx) // first, so that the slot's previous record does not return
	store(s, deletedAt, 0)
	s[kindAt] = byte(kind)
	native.PutUint32(s[lengthAt:], uint32(len(head)+len(tail)))
	copy(s[dataAt+copy(s[dataAt:], head):], tail)
}
