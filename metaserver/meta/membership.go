package meta

import (
	"fmt"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
)

// Calls that change the servers of a cluster. They need ClusterV2.
const (
	CallDrain     = "Drain"     // DrainCall -> Empty; leader of group 0
	CallRemove    = "Remove"    // RemoveCall -> Empty; leader of group 0
	CallSetPolicy = "SetPolicy" // PolicyCall -> Empty; leader of group 0
	CallJoin      = "Join"      // JoinCall -> JoinReply; leader of the group
	CallTransfer  = "Transfer"  // TransferCall -> Empty; leader of the group
)

// DefaultDownAfter is the default of MapReply.DownAfter.
const DefaultDownAfter = 10 * time.Minute

// Role is the kind of a server.
type Role string

// Roles.
const (
	MetaServer  Role = "metaserver"
	ChunkServer Role = "chunkserver"
)

// ServerRef identifies a server.
type ServerRef struct {
	Role Role
	ID   uint32
}

// ChunkRef identifies a chunk server.
func ChunkRef(id chunk.ServerID) ServerRef { return ServerRef{ChunkServer, uint32(id)} }

// String returns the server's name on the command line, such as "chunkserver-2".
func (r ServerRef) String() string { return fmt.Sprintf("%s-%d", r.Role, r.ID) }

// ServerState says whether a server takes part in the cluster. Only active chunk
// servers receive blocks, and blocks are moved away from the others.
type ServerState string

// Server states.
const (
	ServerActive   ServerState = "active"
	ServerOut      ServerState = "out"      // down for too long; active again when it answers
	ServerDraining ServerState = "draining" // by the operator's command
	ServerRemoved  ServerState = "removed"  // final; the ID cannot be used again
)

// InactiveServer is a server whose state is not active.
type InactiveServer struct {
	ServerRef
	State ServerState
}

// StateOf returns the state of a server. An unknown server is active.
func (m *MapReply) StateOf(ref ServerRef) ServerState {
	for _, s := range m.Inactive {
		if s.ServerRef == ref {
			return s.State
		}
	}
	return ServerActive
}

// Holders returns the replicas of a placement group: Members without the servers
// that have been removed.
func (m *MapReply) Holders(pg uint32, epoch uint64) []chunk.ServerID {
	return slices.DeleteFunc(m.Members(pg, epoch), func(id chunk.ServerID) bool { return m.StateOf(ChunkRef(id)) == ServerRemoved })
}

// Epoch returns the newest placement epoch.
func (m *MapReply) Epoch() uint64 { return uint64(len(m.Placements)) }

// DrainCall starts or cancels the draining of a chunk server.
type DrainCall struct {
	Server chunk.ServerID
	Cancel bool `json:",omitempty"`
}

// RemoveCall removes a server for good. A chunk server is drained first: the call
// fails with errs.Again until it holds no blocks.
type RemoveCall struct {
	Server ServerRef
	// Force removes a chunk server that does not answer, even if some blocks have
	// no other copy.
	Force bool `json:",omitempty"`
}

// PolicyCall changes cluster settings; zero fields stay as they are.
type PolicyCall struct {
	Copies    int           `json:",omitempty"`
	DownAfter time.Duration `json:",omitempty"`
	// CompressAfter needs GateCompression. Older servers ignore it.
	CompressAfter time.Duration `json:",omitempty"`

	// These change the GroupLayout, and need ClusterV3.
	MetadataReplicas int    `json:",omitempty"`
	Groups           int    `json:",omitempty"`
	GroupSize        uint64 `json:",omitempty"`
}

// ChangesLayout reports whether the call has a setting that needs ClusterV3. Older servers ignore those.
func (c PolicyCall) ChangesLayout() bool {
	return c.MetadataReplicas != 0 || c.Groups != 0 || c.GroupSize != 0
}

// JoinCall adds a metadata server to a group as a learner, and promotes it once
// it has caught up. Repeat it until JoinReply.Voter is set.
type JoinCall struct {
	Group  uint32
	Server ServerInfo
}

// JoinReply answers JoinCall.
type JoinReply struct{ Voter bool }

// TransferCall makes a voter the leader of a group.
type TransferCall struct {
	Group, To uint32
	// From, in place of To, asks for any leader but this one. It needs ClusterV3.
	From uint32 `json:",omitempty"`
}

// RebalanceReport is a leader's count of the blocks in its group that are not on
// the servers of the newest placement epoch.
type RebalanceReport struct {
	MapVersion, Epoch uint64 // that the counts refer to
	Blocks, Bytes     uint64 // left to move
	// Underreplicated blocks have fewer replicas than the cluster is configured to
	// keep.
	Underreplicated uint64
	// Leaving counts the blocks that each inactive server still holds.
	Leaving map[chunk.ServerID]uint64 `json:",omitempty"`
	// Settled: no mount can still be writing under an earlier epoch.
	Settled bool
	// Obsolete is the MapReply.Obsolete whose blocks were counted.
	Obsolete uint64 `json:",omitempty"`
	// RaisingCopies: a mount may still be writing single copies.
	RaisingCopies  bool   `json:",omitempty"`
	BytesPerSecond uint64 `json:",omitempty"`
	Blocked        string `json:",omitempty"` // why some blocks cannot move
}
