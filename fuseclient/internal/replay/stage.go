//go:build linux

package replay

import (
	"cmp"
	"sync"
	"syscall"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// prop is what the replay sees at a name. The zero value is a name that does not exist.
type prop struct {
	file fsevents.File
	// real shows the kernel's own inode, if it has one, so that the watches on that inode get their events.
	// Otherwise the replay sees an alias, which nobody watches.
	real bool
	// ends says that the change has taken this name from the file, so the kernel may drop that entry although it is in use.
	ends bool
	// displaces allows the kernel to drop or move an entry that is in the way.
	displaces unusedEntry
}

// Stage holds what the replay's next system call is to find.
type Stage struct {
	entries Entries
	users   Users

	mu    sync.Mutex // guards the fields below
	props map[Entry]prop
	shown map[Entry]uint64  // the nodes with which lookups of props were answered
	modes map[uint64]uint32 // of the nodes that the replay has entered
}

// set replaces the props.
func (s *Stage) set(props map[Entry]prop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.props, s.shown = props, map[Entry]uint64{}
}

// shownAt returns the node that the replay was shown at a name, and whether the kernel has asked at all.
func (s *Stage) shownAt(at Entry) (node uint64, asked bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	node, asked = s.shown[at]
	return node, asked
}

// NoteMode records the type of a node that the replay has entered without a lookup.
func (s *Stage) NoteMode(node uint64, mode uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.modes[node] = mode
}

// ErrCachedEntry fails a replayed call for which the kernel has used a current entry instead of a prop.
const ErrCachedEntry = syscall.EREMCHG

// WasShown reports whether the kernel has looked a name up for this call. If not, the call must fail with ErrCachedEntry.
func (s *Stage) WasShown(at Entry) bool {
	_, asked := s.shownAt(at)
	return asked
}

// Mode returns the mode of a node that the replay has entered.
func (s *Stage) Mode(node uint64) uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.modes[node], meta.ModeDir)
}

// Lookup decides the answer to a LOOKUP. If the name is to exist, Lookup calls enter, which returns the node
// for the reply: the kernel's own inode if real is set and the kernel has that inode, and otherwise an alias.
func (s *Stage) Lookup(at Entry, enter func(file fsevents.File, real bool) (node uint64)) syscall.Errno {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, ok := s.props[at]
	if !ok {
		return syscall.EIO
	}
	if !p.mayBeShown(s.entries, s.users, at) {
		return errInUse
	}
	s.shown[at] = 0
	if p.file.Mode == 0 {
		return syscall.ENOENT
	}
	node := enter(p.file, p.real)
	s.shown[at], s.modes[node] = node, p.file.Mode
	return 0
}

// reset forgets the nodes of the last batch.
func (s *Stage) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.modes, s.props = map[uint64]uint32{}, nil
}
