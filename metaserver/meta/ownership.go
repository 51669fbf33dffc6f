package meta

import (
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
)

// Calls about what a drive group may delete. They go to its leader, and need ClusterV3.
const (
	CallAcceptRollback = "AcceptRollback" // GroupCall -> AcceptRollbackReply
	CallClaimBucket    = "ClaimBucket"    // BucketCall -> Empty
	CallCheckOwner     = "CheckOwner"     // BucketCall -> Empty; errs.Mismatch if the group is not the owner
)

// HeaderFormation is a gRPC header with the cluster incarnation that a client has been using.
// Servers of another answer errs.Unavailable, so that a mount waits for its own cluster.
const HeaderFormation = "agentdrive-formation"

// HintUnconfirmed is the hint of the error of MapReply.CheckConfirmed.
const HintUnconfirmed = "if the cluster is meant to be new, start its chunk servers on empty directories; otherwise " +
	"the metadata servers have started without their disks: stop them, mount the disks or correct --data, and start all servers again"

// AcceptRollbackReply answers CallAcceptRollback.
type AcceptRollbackReply struct {
	Accepted bool // false: the group was not rolled back
}

// BucketCall names a drive group's objects in s3://BUCKET/PREFIX.
type BucketCall struct {
	Group  uint32
	Bucket string
}

// ObjectReport is what a leader knows about its group's objects in S3.
type ObjectReport struct {
	// Audited: the buckets have been compared with the block table in this term, and
	// all failed reads have been followed up.
	Audited bool
	Lost    int    // blocks whose objects cannot be read
	More    bool   `json:",omitempty"` // there may be more than Lost
	Cause   string `json:",omitempty"` // of the last failure
	// Owners has the buckets whose owner has been looked up in this term.
	Owners map[string]BucketOwner `json:",omitempty"`
	// Vanished has imported files whose objects cannot be read. Lost does not count their blocks.
	Vanished []VanishedFile `json:",omitempty"`
}

// BucketOwner says who owns a group's objects in a bucket.
type BucketOwner struct {
	Other   string `json:",omitempty"` // why it is not this cluster; empty if it is
	Failure string `json:",omitempty"` // of the last check, renewal or deletion
}

// Directory describes a metadata server's data directory.
type Directory struct {
	ID     uint64 // differs in a copy
	Copied bool   `json:",omitempty"` // it is known to be a copy of another
	// Device differs in a snapshot of the disk. It is 0 if the device has no identity.
	Device uint64 `json:",omitempty"`
}

// CheckJoin refuses a chunk server whose blocks were not written by this cluster. own is
// the server's cluster incarnation, and blocks counts what it stores.
func (m *MapReply) CheckJoin(id chunk.ServerID, own incarnation.ID, blocks uint64) error {
	name := ChunkRef(id).String()
	if !own.IsZero() && own != m.Formation {
		return incarnation.Mismatch(name, own, m.Formation)
	}
	if !own.IsZero() || blocks == 0 || m.HasChunkServer(id) || m.StateOf(ChunkRef(id)) == ServerRemoved {
		return nil
	}
	return errs.E("", errs.Mismatch, name+" stores blocks, but the metadata servers have never seen it", nil).
		WithHint(incarnation.HintEmptyMetadata)
}

// CheckConfirmed returns errs.Unavailable if Unconfirmed is set.
func (m *MapReply) CheckConfirmed() error {
	if !m.Unconfirmed {
		return nil
	}
	text := fmt.Sprintf("%s is empty, and serves nothing until chunk servers have joined (%d of %d)", m.Formation.Describe(), len(m.ChunkServers), m.MinCopies)
	return errs.E("", errs.Unavailable, text, nil).WithHint(HintUnconfirmed)
}

// HasChunkServer reports whether a chunk server has joined and has not been removed.
func (m *MapReply) HasChunkServer(id chunk.ServerID) bool {
	for _, s := range m.ChunkServers {
		if s.ID == id {
			return true
		}
	}
	return false
}
