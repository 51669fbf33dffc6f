// Package fsevents has the calls with which a mount learns of the changes that it must raise inotify events for.
//
// This package is not a supported API.
package fsevents

import (
	"time"

	"agentdrive/metaserver/meta"
)

// The calls. Both read committed state, so they take no lease. The leader of the group answers them.
const (
	CallEvents  = "Events"  // Call -> Reply
	CallInspect = "Inspect" // InspectCall -> InspectReply
)

// Observer is the mount that makes one of those calls.
type Observer struct {
	Group   uint32
	Drive   meta.DriveID
	Root    meta.Ino // the answer has no name from outside this directory
	Session meta.SessionID
	Token   string
}

// Call asks for the changes after a cursor. It waits some seconds for the first.
type Call struct {
	Observer
	// Cursor is that of the last reply. Without one, the call asks for the changes of the last Age, and does not wait.
	Cursor Cursor
	Age    time.Duration `json:",omitempty"`
	// Open is that of the last reply. With it, the call waits at most Wait.
	Open []OpenFile    `json:",omitempty"`
	Wait time.Duration `json:",omitempty"`
	// Flush has the other mounts publish what they have buffered first. The call then waits for no further change.
	Flush bool `json:",omitempty"`
}

// OpenFile is a file that another mount has changed, and still has open for writing or has more data for.
type OpenFile struct {
	Ino     meta.Ino
	Session meta.SessionID // 0 asks about all other mounts
}

// MaxOpen bounds the open files of a reply. Further ones count as closed.
const MaxOpen = 1024

// Cursor is a position in a group's Raft log.
type Cursor struct {
	Group uint32
	Index uint64
}

// Reply answers Call.
type Reply struct {
	Events []Event `json:",omitempty"` // oldest first
	Cursor Cursor
	Open   []OpenFile `json:",omitempty"` // among the files of Events and of the call's Open
	// Missed says that changes before Cursor are unknown, as after a rollback or a burst. Events is empty then.
	Missed bool `json:",omitempty"`
}

// Kind says what a change has done.
type Kind uint8

// The kinds of events.
const (
	Created Kind = iota + 1
	Linked       // an existing inode got the name
	Removed
	Renamed   // from Path to To
	Exchanged // Path with To
	Written   // content or size
	AttrsSet  // mode, owner, times or extended attributes
	Closed    // by its writer; the mount derives this from Reply.Open
)

// Event is one change.
type Event struct {
	Kind Kind
	File File
	// Path is where File was at the time. Path and To are empty for the root, and for a name outside it.
	Path     Path `json:",omitempty"`
	To       Path `json:",omitempty"`
	Replaced File `json:",omitzero"`  // what was at To
	Own      bool `json:",omitempty"` // the caller's session made the change
}

// File is an inode that a change concerns.
type File struct {
	Ino  meta.Ino
	Mode uint32
	Gone bool `json:",omitempty"` // it has no name left
	Open bool `json:"-"`          // the mount sets this from Reply.Open
}

// Path leads from the root to an entry. Its last step is the entry itself.
type Path []PathStep

// PathStep is a name, and the inode that it refers to.
type PathStep struct {
	Name meta.RawPath
	Ino  meta.Ino
}

// InspectCall asks where inodes are, and for the entries of those that are directories.
type InspectCall struct {
	Observer
	Inodes []meta.Ino
	Cookie uint64 `json:",omitempty"` // at which the listing of the first continues
}

// InspectReply answers InspectCall. It omits inodes that have no name below the root.
type InspectReply struct {
	Found []InspectedInode `json:",omitempty"`
	// Done counts the inodes that are answered completely. The listing of the next continues at Cookie.
	Done   int
	Cookie uint64 `json:",omitempty"`
	Now    int64  // by the clock of the ctimes, in Unix nanoseconds
}

// InspectedInode is an inode with its path and some of its entries.
type InspectedInode struct {
	Path    Path `json:",omitempty"`
	Self    InspectedEntry
	Entries []InspectedEntry `json:",omitempty"`
}

// InspectedEntry has the attributes by which a change of an inode shows.
type InspectedEntry struct {
	PathStep
	Mode         uint32
	DataVersion  uint64
	Mtime, Ctime int64
}
