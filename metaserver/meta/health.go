package meta

// ReplicaHealth tells whether a replica would help its group survive a failure.
type ReplicaHealth struct {
	Followers  []FollowerHealth `json:",omitempty"` // only on the leader
	CatchingUp bool             `json:",omitempty"` // it started empty and does not vote yet
	LowSpace   bool             `json:",omitempty"` // its disk is below the reserve
	DiskFull   bool             `json:",omitempty"` // it waits for disk space
	DiskHung   bool             `json:",omitempty"` // its disk does not complete writes
	Differs    []uint32         `json:",omitempty"` // servers with another state digest
	Stopped    string           `json:",omitempty"` // why it stopped itself
}

// FollowerHealth is a leader's view of one follower.
type FollowerHealth struct {
	Server    uint32
	Address   string
	Reachable bool
	Lagging   bool
	Ahead     bool   `json:",omitempty"` // its log is longer than the leader's
	Behind    uint64 // log entries
}

// Refusal says why a chunk server could not join.
type Refusal struct{ Cause, Hint string }

// DiskUse is the disk usage of a metadata server, in bytes.
type DiskUse struct {
	Used uint64 // allocated to its directory
	Live uint64 // in the tables of its stores
	Free uint64 // on its filesystem
}
