package meta

import "time"

// SpaceUse is what a drive's snapshots and relatives mean for its space, in bytes per copy.
type SpaceUse struct {
	// Kept is data that the drive, or a deleted relative, no longer has, but snapshots or forks do.
	Kept uint64
	// Frees is what deleting the drive with its snapshots frees at least.
	Frees uint64
}

// Operation is a change that takes several steps, and has not ended.
type Operation struct {
	Kind  string // "merge", "rollback" or "deletion"
	Drive string
}

// FailingJob is background work of a group's leader that keeps failing.
type FailingJob struct {
	Job         string
	Drive       string `json:",omitempty"`
	For         time.Duration
	Cause, Hint string
}
