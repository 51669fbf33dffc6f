package meta

import (
	"cmp"
	"time"
)

// Calls for the history of a drive. They need ClusterV4, and go to the leader of the drive's group.
const (
	CallSetHistory = "SetHistory" // SetHistoryCall -> Empty
	CallTimeline   = "Timeline"   // TimelineCall -> TimelineReply
	CallRevert     = "Revert"     // RevertCall -> MergeReply

	CallLimitHistory = "LimitHistory" // LimitHistoryCall -> Empty; needs ClusterV5
)

// HistoryInterval is the longest time between two states that a drive's history keeps.
const HistoryInterval = 5 * time.Second

// LabelAuthor is the token label that names the author of changes, as in "host/NAME".
const LabelAuthor = "agentdrive/author"

// Author returns the name under which the changes of the token's sessions are recorded.
func (x *TokenFacts) Author() string {
	if name := cmp.Or(x.Labels[LabelWorkload], x.Labels[LabelAuthor]); name != "" {
		return name
	}
	return "token/" + x.ID.String()
}

// SetHistoryCall sets how long a drive keeps its history. 0 turns it off, and deletes it.
type SetHistoryCall struct {
	Group uint32
	Drive DriveID
	Keep  time.Duration
}

// LimitHistoryCall limits the sum of TimelineStatus.LogBytes and DataBytes. 0 removes the limit.
type LimitHistoryCall struct {
	Group    uint32
	Drive    DriveID
	MaxBytes uint64
}

// TimelineStatus describes the history of a drive. Times are Unix nanoseconds.
type TimelineStatus struct {
	Keep      time.Duration
	Start     int64  // of the oldest state
	Shortened int64  `json:",omitempty"` // when a full disk or MaxBytes last expired it early
	Entries   uint64 // stored ones
	LogBytes  uint64
	DataBytes uint64 `json:",omitempty"` // with HistoryCall.Usage: file data that nothing else keeps
	MaxBytes  uint64 `json:",omitempty"`
}

// Selection chooses changes from a drive's history. A zero field chooses all.
type Selection struct {
	By    string  `json:",omitempty"` // the Author, Actor or Via of an entry
	Since int64   `json:",omitempty"` // Unix nanoseconds
	Path  RawPath `json:",omitempty"` // a file or directory tree, from the root of the drive
	// Root is the subtree that the caller may see, which must contain Path.
	Root RawPath `json:",omitempty"`

	// The fields below need ClusterV5. All bounds are inclusive.

	Until            int64   `json:",omitempty"` // Unix nanoseconds
	SinceID, UntilID EntryID `json:",omitempty"` // the first and the last entry; a merge counts as one entry
}

// NeedsV5 reports whether older clusters would ignore one of the bounds.
func (s Selection) NeedsV5() bool { return s.Until != 0 || s.SinceID != 0 || s.UntilID != 0 }

// IsBounded reports whether the selection has a start or an end.
func (s Selection) IsBounded() bool { return s.Since != 0 || s.NeedsV5() }

// The TimelineEntry.Via of a redo and of a restore.
const (
	ViaRedo    = "redo"
	ViaRestore = "restore"
)

// Limits of TimelineCall.Limit.
const (
	DefaultTimelinePage = 100
	MaxTimelinePage     = 1000
)

// TimelineCall asks for a page of a drive's history. The first waits for mounts to flush, except with a Token.
type TimelineCall struct {
	Group uint32
	Drive DriveID
	Selection
	Limit  int    `json:",omitempty"`
	Cursor string `json:",omitempty"` // valid on every leader
	// Token authorizes a caller without the cluster key, and decides Root and Account.
	Token string `json:",omitempty"`
	// Account is the caller's name as an author. Unless it is empty, the reply does not say
	// where other authors have mounted the drive on a host.
	Account string `json:",omitempty"`
}

// TimelineReply has entries, newest first. A page that is not the last may be short, or empty.
type TimelineReply struct {
	Entries []TimelineEntry
	Cursor  string `json:",omitempty"` // empty on the last page
	Start   int64  // of the history
}

// TimelineEntry is one change, or several writes of one author to one file.
type TimelineEntry struct {
	Time    int64 // of the last write; Unix nanoseconds
	First   int64 // of the first
	Author  string
	Via     string   `json:",omitempty"` // "merge/FORK", "update/PARENT", "rollback/SNAPSHOT", "undo/AUTHOR", "restore" or "redo"
	Op      ChangeOp // Renamed has both paths
	Path    RawPath
	OldPath RawPath `json:",omitempty"`
	Dir     bool    `json:",omitempty"`
	Actor   string  `json:",omitempty"` // Author, a colon and the actor's name; see HeaderActor
	ID      EntryID `json:",omitempty"`
}

// RevertCall is one of three things, and MergeReply.Moment is a different time for each:
//
//   - With By, it undoes the selected changes. Moment is the start of the history.
//   - With At or AtID, it restores Path. Moment is the time of the restored state.
//   - With Redo, it takes back the last undo or restore that no redo has taken back. Moment is the time of that undo or restore.
type RevertCall struct {
	Group uint32
	Drive DriveID
	Selection
	At int64 `json:",omitempty"` // Unix nanoseconds

	// In a conflict, ours is the present state, and theirs the one without the selected changes.
	Prefer       MergeSide `json:",omitempty"`
	Ours, Theirs []RawPath `json:",omitempty"`

	DryRun  bool   `json:",omitempty"`
	Force   bool   `json:",omitempty"` // also replace files that are in use
	Request uint64 `json:",omitempty"` // random, to recognize a repeated call
	Author  string `json:",omitempty"`
	Actor   string `json:",omitempty"` // its name below Author

	// The fields below need ClusterV5.

	AtID EntryID `json:",omitempty"` // restore the state after this entry
	Redo bool    `json:",omitempty"`
	// Exact refuses a time that cannot be met exactly, with errs.Range. Otherwise the reply has a Warning. An ID is always exact.
	Exact bool `json:",omitempty"`

	StrategyOption MergeSide `json:",omitempty"` // these three are as in MergeOptions
	Exclude        []string  `json:",omitempty"`
	Gitignore      bool      `json:",omitempty"`
}

// IsRestore reports whether the call names a state to return to.
func (q *RevertCall) IsRestore() bool { return q.At != 0 || q.AtID != 0 }

// Via returns the TimelineEntry.Via of the call's changes.
func (q *RevertCall) Via() string {
	switch {
	case q.IsRestore():
		return ViaRestore
	case q.Redo:
		return ViaRedo
	}
	return "undo/" + q.By
}

// NeedsV5 reports whether older clusters would ignore a part of the call.
func (q *RevertCall) NeedsV5() bool {
	return q.Selection.NeedsV5() || q.AtID != 0 || q.Redo || q.Exact || q.StrategyOption != "" || len(q.Exclude) > 0 || q.Gitignore
}

// PastFile is one side of a PathChange from a drive's history, for ReadFileCall.
type PastFile struct {
	Pin  uint64 `json:",omitempty"`
	Ino  Ino    `json:",omitempty"`
	Data []byte `json:",omitempty"` // without Ino: the content, which no version of the drive has had
}
