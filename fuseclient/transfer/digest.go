package transfer

import (
	"crypto/sha256"
	"encoding/binary"
	"sync"
)

// digest stands for a name and some numbers, so that a copy can remember millions of files.
type digest [8]byte

func digestOf(name string, numbers ...uint64) digest {
	data := []byte(name)
	for _, n := range numbers {
		data = binary.BigEndian.AppendUint64(data, n)
	}
	sum := sha256.Sum256(data)
	return digest(sum[:])
}

// digestSet is safe for concurrent use.
type digestSet struct {
	mu      sync.Mutex // leaf
	members map[digest]struct{}
}

// add reports whether the member is new.
func (s *digestSet) add(name string, numbers ...uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.members == nil {
		s.members = map[digest]struct{}{}
	}
	before := len(s.members)
	s.members[digestOf(name, numbers...)] = struct{}{}
	return len(s.members) > before
}

func (s *digestSet) has(name string, numbers ...uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, found := s.members[digestOf(name, numbers...)]
	return found
}
