// Package snapshot takes a consistent copy of a running cluster's metadata and
// keeps the blocks that it refers to from being deleted. Backup and fsck work on
// such a copy, so the servers only have to export it.
package snapshot

import (
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// Calls of meta.AdminService. Only CallImport, CallRelist and CallStub change replicated state.
const (
	CallHold   = "HoldBlocks"    // HoldCall -> meta.Empty; any server
	CallOpen   = "OpenSnapshot"  // OpenCall -> OpenReply; leader of the group
	CallRead   = "ReadSnapshot"  // Ref -> ReadReply; the server that opened it
	CallBlocks = "InspectBlocks" // BlocksCall -> BlocksReply; leader of the group
	CallImport = "Import"        // ImportCall -> ImportReply; leader of the group
	CallRelist = "RelistDrive"   // meta.GroupDriveCall -> meta.Empty; leader of group 0
	CallStub   = "RestoreStub"   // StubCall -> meta.Empty; leader of the group
)

// HoldTTL is how long a hold and its snapshots outlive their last renewal.
const HoldTTL = time.Minute

// HoldCall creates, renews or releases a hold. While it lasts, the server does
// not delete blocks that were freed after the hold began.
type HoldCall struct {
	ID      string
	Age     time.Duration // of the hold, for a server that has restarted
	Release bool
}

// Ref names the snapshot of one group under a hold.
type Ref struct {
	Hold  string
	Group uint32
}

// OpenCall asks for a snapshot. The server first has the write logs of volumes closed, so
// that the snapshot has every flushed write. errs.Busy: one cannot be recovered.
type OpenCall struct {
	Ref
	KeepLogs bool `json:",omitempty"` // do not wait for that
	Alone    bool `json:",omitempty"` // it need not agree with other groups, so a drive may be moving
	// Reads is the newest cluster version whose metadata the caller can read. Programs up to ClusterV4 send none.
	Reads meta.ClusterVersion `json:",omitempty"`
}

// OpenReply describes a snapshot that is ready to be read.
type OpenReply struct {
	Address string // of the server that has it
	Index   uint64 // of the last Raft entry in it
	Drives  string // in group 0, a hash of the list of drives
	Groups  uint32 // in group 0, the highest group that may have a drive
}

// ReadReply is the next piece of a snapshot stream; it is empty at the end.
type ReadReply struct{ Data []byte }

// BlocksCall asks for the current state of blocks.
type BlocksCall struct {
	Group  uint32
	Blocks []chunk.Info
	Server chunk.ServerID // that stores them; 0 for S3
}

// BlocksReply has a status for each block, in order.
type BlocksReply struct{ Blocks []BlockStatus }

// BlockStatus is what a group knows about a block.
type BlockStatus struct {
	Record *tree.BlockRec // nil if there is none
	// Pending: a block without a record is a piece of a cold block, may still be
	// published, or is about to be deleted.
	Pending bool
	// Known: the group has a record of the block, or of a piece by that name.
	Known bool `json:",omitempty"`
}

// ImportCall adds part of a backup to a group.
type ImportCall struct {
	Group uint32
	state.Import
}

// ImportReply answers an ImportCall.
type ImportReply struct {
	state.RestoreProgress
	Version meta.ClusterVersion // of the group; 0 from servers that know only meta.ClusterV2
}

// StubCall restores the stub of a deleted fork. It needs meta.GateStubRepair.
type StubCall struct {
	Group uint32
	state.RestoreStub
}
