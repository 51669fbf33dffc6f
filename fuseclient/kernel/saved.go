//go:build linux

package kernel

import (
	"encoding/binary"
	"encoding/json"
	"sync"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/metaserver/meta"
)

// With Config.Holder, the kernel's references on a connection are also recorded
// in shared memory for the next daemon. A reference is recorded before the
// reply that gives it, and removed after the request that returns it, so a
// crash leaves too many, never too few.

// savedVersion is the format version of the records below, which are lists of
// 64-bit words.
const savedVersion = 1

const (
	savedNode            shmstore.Kind = iota + 1 // node id, lookups, flags
	savedHandle                                   // handleKey, node id, opener or readOnlyHandle
	savedOwner                                    // lockOwner.key, handle
	savedGuard                                    // guardKey
	savedOverlay                                  // see noteOverlay
	savedHolds                                    // JSON: a list of savedHold; or a databaseRecord
	savedReplayer                                 // replayerKey, process
	savedReplayedUntil                            // no key, Unix nanoseconds
	savedWatchedName                              // watchedNameKey, inode, mode, and then the name, or without one the path as JSON
	savedOpenFiles                                // JSON: watchset.OpenFiles
	savedHiddenUser                               // no key; see watchers.Watches.Hidden
	savedTwins                                    // see package twins
	savedTwinsGeneration                          // no key, the generation of the daemon that keeps savedTwins up to date
)

// Flags of a savedNode. The dbKind is above them.
const (
	savedDir = 1 << iota
	savedPaged
	savedMappable
	savedDBShift = iota
)

// savedKey identifies a record other than a node's. Unused words are 0.
type savedKey struct {
	kind  shmstore.Kind
	words [3]uint64
}

// savedStore holds the records of one connection. A nil savedStore records
// nothing.
type savedStore struct {
	scope *keeper.Scope
	store *shmstore.Store
	mu    sync.Mutex // guards refs; taken before the store's lock only
	refs  map[savedKey]shmstore.Ref
}

func appendWords(dst []byte, words ...uint64) []byte {
	for _, w := range words {
		dst = binary.NativeEndian.AppendUint64(dst, w)
	}
	return dst
}

// wordsOf returns 0 for words beyond the end of a record.
func wordsOf(data []byte) (words [5]uint64) {
	for i := 0; i < len(words) && len(data) >= 8*(i+1); i++ {
		words[i] = binary.NativeEndian.Uint64(data[8*i:])
	}
	return words
}

func (s *savedStore) replace(key savedKey, data []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ref := s.refs[key]
	s.store.Replace(&ref, key.kind, data)
	if data == nil {
		delete(s.refs, key)
	} else {
		s.refs[key] = ref
	}
}

// put records a key and one more word.
func (s *savedStore) put(key savedKey, value uint64) {
	if s != nil {
		var buf [32]byte
		s.replace(key, appendWords(buf[:0], key.words[0], key.words[1], key.words[2], value))
	}
}

func (s *savedStore) remove(key savedKey) {
	if s != nil {
		s.replace(key, nil)
	}
}

func (s *savedStore) has(key savedKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.refs[key]
	return ok
}

func handleKey(fh uint64) savedKey { return savedKey{savedHandle, [3]uint64{fh / handleStep}} }

// readOnlyHandle is no process id. Older daemons saved no such word, so all their handles count as writers.
const readOnlyHandle = 1 << 32

func (s *savedStore) handle(fh, node uint64, writes bool, pid uint32) {
	if s == nil {
		return
	}
	key, opener := handleKey(fh), uint64(readOnlyHandle)
	if writes {
		opener = uint64(pid)
	}
	var buf [40]byte
	s.replace(key, appendWords(buf[:0], key.words[0], key.words[1], key.words[2], node, opener))
}

func guardKey(ino meta.Ino, fh uint64) savedKey {
	return savedKey{savedGuard, [3]uint64{uint64(ino), fh}}
}

func (k lockOwner) key() savedKey {
	key := savedKey{savedOwner, [3]uint64{uint64(k.ino), 0, k.owner}}
	if k.flock {
		key.words[1] = 1
	}
	return key
}

// savedState is the part of a node that is recorded.
func (n *node) savedState() (lookups, flags uint64) {
	flags = uint64(n.db) << savedDBShift
	for i, set := range [...]bool{n.dir, n.paged, n.mappable} {
		if set {
			flags |= 1 << i
		}
	}
	return n.lookups, flags
}

// node records a node, or removes it if the kernel has no reference. The caller holds nodes.mu.
func (s *savedStore) node(id uint64, n *node) {
	if s == nil || id == rootNode {
		return
	}
	var buf [24]byte
	var data []byte
	if lookups, flags := n.savedState(); lookups > 0 {
		data = appendWords(buf[:0], id, lookups, flags)
	}
	s.store.Replace(&n.saved, savedNode, data)
}

// savedHold is a Hold.
type savedHold struct {
	Label string
	Way   []savedName
}

type savedName struct {
	Dir  uint64
	Name []byte // need not be UTF-8
	Attr meta.Attr
}

// saveLocked records all Holds. The caller holds t.mu.
func (t *holdTable) saveLocked() {
	if t.saved == nil {
		return
	}
	var all []savedHold
	for h := range t.active {
		s := savedHold{Label: h.label}
		for _, x := range h.path {
			if t.names[x.key] == x { // otherwise this mount has removed or replaced it
				s.Way = append(s.Way, savedName{x.key.dir, []byte(x.key.name), x.attr})
			}
		}
		all = append(all, s)
	}
	data, _ := json.Marshal(all) // plain data
	t.saved.replace(savedKey{kind: savedHolds}, data)
}
