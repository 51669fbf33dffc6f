package meta

import (
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/incarnation"
)

// The calls of `agentdrive cluster recover`. Any server answers them, without a leader.
const (
	CallSurvivor = "Survivor" // SurvivorCall -> SurvivorReply
	CallRecover  = "Recover"  // RecoverCall -> Empty; the server then stops, does its part, and starts again
)

// SurvivorCall asks a metadata server what it has.
type SurvivorCall struct {
	// AllDrivesOf has the groups for which SurvivorReply.Drives must be complete, with the hidden drives.
	AllDrivesOf []uint32 `json:",omitempty"`
}

// SurvivorReply describes what a metadata server has, by the whole logs of its replicas.
type SurvivorReply struct {
	Server    ServerInfo
	Started   int64 // Unix nanoseconds
	Formation incarnation.ID
	Replicas  map[uint32]Replica // by group

	Map    *MapReply           // nil if its group 0 is empty
	Drives map[uint32][]string // the first names of each group's drives

	LastDrive DriveID `json:",omitempty"` // the highest id that its group 0 has given out
}

// Replica is a server's copy of a Raft group.
type Replica struct {
	Empty   bool // it has not caught up since it started without data
	Leading bool // a majority has just confirmed that
	Voters  []ServerInfo
	Members []uint32 // the voters, and those that are becoming one

	// Its last entry, and the time of that.
	Term, Index uint64
	Appended    time.Time
	// The epoch of its chunk.Position there, and the runs of its term history.
	Epoch uint64
	Runs  []uint64

	Version   ClusterVersion       `json:",omitempty"`
	WriteLogs map[SessionID]string `json:",omitempty"` // the mounts whose write logs are open
}

// RecoverCall is one server's part of a recovery.
type RecoverCall struct {
	// Continue has the groups of which the server becomes the only member, each with the
	// furthest position that a chunk server has seen. What it lacks of that is given up.
	Continue   map[uint32]chunk.Position
	KeepTokens bool

	// GiveUp has the drive groups without a replica, which begin again on this server. They are also in
	// Continue. LastDrive and Version are those of group 0, and the server's address is the first of Via.
	GiveUp    []uint32       `json:",omitempty"`
	LastDrive DriveID        `json:",omitempty"`
	Version   ClusterVersion `json:",omitempty"`

	// SetAside lists the replicas that it gives up. It then joins the cluster's Groups drive
	// groups through the servers at Via.
	SetAside []uint32
	Groups   int
	Via      []string
}
