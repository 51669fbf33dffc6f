package meta

import "time"

// The calls with which a mount learns of the changes that it must raise inotify events for. Both read
// committed state, so they take no lease and wait for no other mount. The leader of the group answers them.
const (
	CallEvents  = "Events"  // EventsCall -> EventsReply
	CallInspect = "Inspect" // InspectCall -> InspectReply
)

// Observer is the mount that makes one of those calls.
type Observer struct {
	Group   uint32
	Drive   DriveID
	Root    Ino // the answer has no name from outside this directory
	Session SessionID
	Token   string
}

// EventsCall asks for the changes after a cursor. It waits some seconds for the first.
type EventsCall struct {
	Observer
	// Cursor is that of the last reply. Without one, the call asks for the changes of the last Age, and does not wait.
	Cursor EventCursor
	Age    time.Duration `json:",omitempty"`
}

// EventCursor is a position in a group's Raft log.
type EventCursor struct {
	Group uint32
	Index uint64
}

// EventsReply answers EventsCall.
type EventsReply struct {
	Events []Event `json:",omitempty"` // oldest first
	Cursor EventCursor
	// Missed says that changes before Cursor are unknown, as after a rollback or a burst. Events is empty then.
	Missed bool `json:",omitempty"`
}

// EventKind says what a change has done.
type EventKind uint8

// The kinds of events.
const (
	EventCreated EventKind = iota + 1
	EventLinked            // an existing inode got the name
	EventRemoved
	EventRenamed   // from Path to To
	EventExchanged // Path with To
	EventWritten   // content or size
	EventAttrsSet  // mode, owner, times or extended attributes
)

// Event is one change.
type Event struct {
	Kind EventKind
	File EventFile
	// Path is where File was at the time. Path and To are empty for the root, and for a name outside it.
	Path     EventPath `json:",omitempty"`
	To       EventPath `json:",omitempty"`
	Replaced EventFile `json:",omitzero"`  // what was at To
	Own      bool      `json:",omitempty"` // the caller's session made the change
}

// EventFile is an inode that a change concerns.
type EventFile struct {
	Ino  Ino
	Mode uint32
	Gone bool `json:",omitempty"` // it has no name left
}

// EventPath leads from the root to an entry. Its last step is the entry itself.
type EventPath []PathStep

// PathStep is a name, and the inode that it refers to.
type PathStep struct {
	Name RawPath
	Ino  Ino
}

// InspectCall asks where inodes are, and for the entries of those that are directories.
type InspectCall struct {
	Observer
	Inodes []Ino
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
	Path    EventPath `json:",omitempty"`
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
