package meta

// ChangeOp says what happened to a name, in the words of fsnotify.
type ChangeOp string

// What can happen. A rename is two changes: Renamed with the old path, then
// Created with the new one.
const (
	Created  ChangeOp = "CREATE"
	Written  ChangeOp = "WRITE" // content or size
	Removed  ChangeOp = "REMOVE"
	Renamed  ChangeOp = "RENAME"
	AttrsSet ChangeOp = "CHMOD" // mode, owner, times or extended attributes
)

// Change is an event of a drive's feed.
type Change struct {
	Op ChangeOp
	// Path is relative to the subtree, without a slash at its ends; "" is the
	// subtree itself.
	Path string
	// Author is as in TimelineEntry. It is empty before ClusterV4.
	Author string `json:",omitempty"`
}

// FeedCall asks what has changed in a subtree of a drive since a cursor. The
// call waits some seconds for something to tell.
type FeedCall struct {
	Group uint32
	Drive DriveID
	// Path is the subtree in the first call. Its answer has no changes, but Root
	// and a cursor: every change that is applied later is behind that.
	Path string `json:",omitempty"`
	// Root and Cursor are those of the last answer. Root stays the subtree when
	// it is renamed.
	Root      Ino    `json:",omitempty"`
	Cursor    uint64 `json:",omitempty"`
	Recursive bool   `json:",omitempty"` // below its directories as well
	// Token authorizes a caller without the cluster key. Every call then needs Path.
	Token string `json:",omitempty"`
}

// FeedReply answers FeedCall.
type FeedReply struct {
	Changes []Change `json:",omitempty"` // in order; may be none
	Root    Ino
	Cursor  uint64 // go on from here
}
