package meta

import (
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/incarnation"
)

// The calls of the service Admin, as JSON: they are few, seldom, and read by
// people too. Unknown fields are ignored, so that either side may be newer.

// AdminService is the gRPC name of the service; its methods follow.
const (
	AdminService     = "agentdrive.meta.v1.Admin"
	CallHello        = "Hello"        // Empty -> HelloReply; any server
	CallMap          = "Map"          // MapCall -> MapReply; any server, from its own copy
	CallLeader       = "Leader"       // LeaderCall -> LeaderReply; any server, as far as it knows
	CallRegister     = "Register"     // RegisterCall -> MapReply; leader of group 0
	CallDrives       = "Drives"       // DrivesCall -> DrivesReply; leader of group 0
	CallDriveChanges = "DriveChanges" // DrivesPosition -> DriveChangesReply; leader of group 0
	CallFindDrive    = "FindDrive"    // DriveCall -> DriveInfo; leader of group 0
	CallCreate       = "Create"       // DriveCall -> DriveInfo; leader of group 0
	CallDelete       = "Delete"       // DriveCall -> Empty; leader of group 0
	CallInitDrive    = "InitDrive"    // GroupDriveCall -> Empty; leader of the group
	CallDropDrive    = "DropDrive"    // GroupDriveCall -> Empty; leader of the group
	CallServer       = "Server"       // Empty -> ServerReply; any server
	CallGroup        = "Group"        // GroupCall -> GroupReply; leader of the group
	CallEndSession   = "EndSession"   // EndSessionCall -> Empty; leader of the group
	CallSetQuota     = "SetQuota"     // QuotaCall -> Empty; leader of the group
	CallRevoke       = "Revoke"       // RevokeCall -> RevokeReply; leader of the group
	CallFeed         = "Feed"         // FeedCall -> FeedReply; leader of the group
	CallRecords      = "Records"      // RecordsCall -> RecordsReply; leader of group 0
	CallPutRecord    = "PutRecord"    // PutRecordCall -> RecordRevision; leader of group 0
	CallDeleteRecord = "DeleteRecord" // DeleteRecordCall -> Empty; leader of group 0
	CallWatchRecords = "WatchRecords" // WatchRecordsCall -> RecordsReply; leader of group 0
)

// Empty is a call or reply without content.
type Empty struct{}

// HelloReply tells who answers.
type HelloReply struct {
	Cluster string // hex
	Server  uint32
	Version string
	Groups  []uint32
	// MaxClusterVersion is the newest that the server supports; 0 means ClusterV1.
	MaxClusterVersion ClusterVersion `json:",omitempty"`

	Formation incarnation.ID `json:",omitzero"`
	Directory Directory      `json:",omitzero"`
	// Issuers are the identities that sign the cluster's tokens: two during a key rotation.
	Issuers [][]byte `json:",omitempty"`
}

// LeaderCall asks who leads a group in a later term than After. The answer comes
// when there is one, or with After itself and no address when it took long.
type LeaderCall struct {
	Group uint32
	After uint64 `json:",omitempty"`
	// Forwarded is set by a server without the group. The call is not passed on again.
	Forwarded bool `json:",omitempty"`
}

// LeaderReply names the leader of a term.
type LeaderReply struct {
	Term    uint64
	Address string `json:",omitempty"`
	Here    bool   `json:",omitempty"` // it is the server that answers
}

// ServerInfo names a server of either role.
type ServerInfo struct {
	ID      chunk.ServerID
	Address string
	Host    string `json:",omitempty"`
	Rack    string `json:",omitempty"`
	Zone    string `json:",omitempty"`
}

// MapReply is the cluster map: who keeps metadata, who keeps blocks, and how
// many copies there must be.
type MapReply struct {
	Cluster      string // hex
	Version      uint64
	Copies       int
	Quorum       int
	MinCopies    int
	Groups       int
	PGs          uint32
	MetaServers  []ServerInfo
	ChunkServers []ServerInfo
	// Placements are the sets of chunk servers by placement epoch, oldest
	// first.
	Placements []PlacementInfo
	// ClusterVersion is committed in every group; 0 means ClusterV1.
	ClusterVersion ClusterVersion `json:",omitempty"`
	// Formation is the cluster incarnation. It is zero before ClusterV3.
	Formation incarnation.ID `json:",omitzero"`
	// Unconfirmed: the cluster is new, and too few chunk servers have joined to show that it is not an
	// old cluster whose metadata servers have started without their disks. It serves no drives or records.
	Unconfirmed bool `json:",omitempty"`
	// Layout is nil if every metadata server holds every group.
	Layout *GroupLayout `json:",omitempty"`
	// Inactive lists the servers of either role that are not active.
	Inactive []InactiveServer `json:",omitempty"`
	// DownAfter is how long a chunk server may be down before it is out.
	DownAfter time.Duration `json:",omitempty"`
	// CompressAfter is the operator's setting, or 0. See Compression.
	CompressAfter time.Duration `json:",omitempty"`
	// CopiesRaised is when Copies went from 1 to 3, in Unix nanoseconds.
	CopiesRaised int64 `json:",omitempty"`
	// Unchanged: Version is MapCall.Known, and only MetaServers and ClusterVersion,
	// which it does not cover, are filled in.
	Unchanged bool `json:",omitempty"`
}

// PlacementInfo is the set of chunk servers of a placement epoch, with the
// failure domains that they had when it began; addresses are in ChunkServers.
// That of a pruned epoch is empty, and stays because clients find epochs by position.
type PlacementInfo struct {
	Epoch   uint64       `json:",omitempty"`
	Servers []ServerInfo `json:",omitempty"`
	Copies  int          `json:",omitempty"` // if not MapReply.Copies
}

// MapCall asks for the cluster map.
type MapCall struct {
	// Fresh: as of now, by the leader of group 0. Otherwise any server answers
	// from its own copy, which may be behind.
	Fresh bool `json:",omitempty"`
	// Known is the Version of the caller's map; see MapReply.Unchanged.
	Known uint64 `json:",omitempty"`
}

// RegisterCall announces a chunk server.
type RegisterCall struct {
	Cluster string
	Server  ServerInfo
	// Incarnation tells the caller from another server with its ID; see chunk.Health.
	Incarnation uint64 `json:",omitempty"`
	// Formation is the cluster incarnation that the caller has joined before, if any.
	Formation incarnation.ID `json:",omitzero"`
	// StartedEmpty says that the caller had no blocks when it started, and has not joined since.
	StartedEmpty bool `json:",omitempty"`
}

// DriveCall names a drive.
type DriveCall struct {
	Name        string
	Group       uint32 `json:",omitempty"` // Create: 0 = choose
	IfNotExists bool   `json:",omitempty"` // Create
	Force       bool   `json:",omitempty"` // Delete
	// Only makes Delete leave a later drive of the name alone. Servers before release 0.7 ignore it.
	Only DriveID `json:",omitempty"`
	// Request is random, and lets Create recognize a repeated call. It is ignored before GateCreateRequests.
	Request uint64 `json:",omitempty"`
}

// GroupDriveCall names a drive inside its group.
type GroupDriveCall struct {
	Group uint32
	Drive DriveID
	Name  string
	Force bool `json:",omitempty"`
}

// GroupCall names a group.
type GroupCall struct {
	Group uint32
	// Drive asks only for that drive's entry in GroupReply.Drives. An older server answers in full.
	Drive DriveID `json:",omitempty"`
	// Brief leaves out what needs all drives: GroupReply.Operations, UnlistedDrives, and the Drives other than
	// those in Only. A server before release 0.7 ignores both.
	Brief bool       `json:",omitempty"`
	Only  *[]DriveID `json:",omitempty"` // a pointer keeps the type comparable
	// Audit asks for GroupReply.Audit, and starts a pending audit at once.
	Audit bool `json:",omitempty"`
	// AwaitCopies waits up to CopyPatience for the missing copies of new blocks. If all
	// arrive, the reply leaves out those of the blocks that were published meanwhile.
	AwaitCopies bool `json:",omitempty"`
	// Paged lets the server shorten the lists, which begin after the given ids.
	Paged        bool      `json:",omitempty"`
	AfterDrive   DriveID   `json:",omitempty"`
	AfterSession SessionID `json:",omitempty"`
}

// CopyPatience is how long the last copy of a block may follow its publication without being late.
const CopyPatience = 3 * time.Second

// EndSessionCall names a session.
type EndSessionCall struct {
	Group   uint32
	Session SessionID
}

// QuotaCall changes the limits of a drive; one that is absent stays.
type QuotaCall struct {
	Group    uint32
	Drive    DriveID
	MaxBytes *uint64 `json:",omitempty"` // 0 = no limit
	MaxFiles *uint64 `json:",omitempty"` // 0 = no limit
}

// DriveInfo describes a drive.
type DriveInfo struct {
	ID      DriveID
	Name    string
	Group   uint32
	Created int64 // Unix nanoseconds
}

// DrivesCall asks for the drives whose names sort after After.
type DrivesCall struct {
	Paged bool   `json:",omitempty"` // the server may shorten the list
	After string `json:",omitempty"`
}

// DrivesReply lists drives by name.
type DrivesReply struct {
	Drives []DriveInfo
	More   bool `json:",omitempty"` // the list was shortened
}

// DrivesPosition is a state of the list of drives. Only the leader that has named it knows what has changed since.
type DrivesPosition struct {
	Process     string
	Term, Index uint64
}

// DriveChangesReply brings a copy of the list of drives from one position to the present.
type DriveChangesReply struct {
	Position DrivesPosition
	// Known is false if the caller must list all drives. It can then go on from Position.
	Known   bool
	Drives  []DriveInfo `json:",omitempty"`
	Deleted []string    `json:",omitempty"` // names
}

// ServerReply is a metadata server's view of itself.
type ServerReply struct {
	Server  uint32
	PID     int
	Version string
	Groups  []GroupState
	Disk    *DiskUse `json:",omitempty"`
	Domain  string   `json:",omitempty"` // zone/rack/host

	// The version that the server has applied in all its groups, and the newest that it supports. Both are 0 before release 0.6.
	ClusterVersion    ClusterVersion `json:",omitempty"`
	MaxClusterVersion ClusterVersion `json:",omitempty"`
}

// GroupState is a replica of a group as its server sees it.
type GroupState struct {
	Group   uint32
	State   string // leader, follower, candidate
	Term    uint64
	Leader  uint32 // server id, 0 = unknown
	Applied uint64 // index
	Last    uint64 // index
	Durable uint64 // index up to which the store is durable without the log

	Health *ReplicaHealth `json:",omitempty"`
}

// GroupReply is a group as its leader sees it.
type GroupReply struct {
	Group    uint32
	Drives   []DriveUse
	Sessions []SessionInfo
	Repair   RepairUse

	RepairTargets []chunk.ServerID `json:",omitempty"` // servers that lack copies
	Audit         *AuditReport     `json:",omitempty"` // nil for group 0
	More          bool             `json:",omitempty"` // a list was shortened

	Rebalance *RebalanceReport `json:",omitempty"` // with Audit
	Voters    []uint32         `json:",omitempty"`
	Learners  []uint32         `json:",omitempty"`

	Objects    *ObjectReport `json:",omitempty"` // with Audit, from ClusterV3 on
	Restoring  string        `json:",omitempty"` // the backup whose restore is incomplete
	RolledBack bool          `json:",omitempty"` // chunk servers have seen a later state

	UnlistedDrives int      `json:",omitempty"` // with Audit: those that group 0 has forgotten
	UnlistedGroup  uint32   `json:",omitempty"` // in group 0: a forgotten group that has drives
	LostDrives     []string `json:",omitempty"` // in group 0: some that moved to a group which has forgotten them
	// Refused has the chunk servers that this leader of group 0 has not let join.
	Refused map[chunk.ServerID]Refusal `json:",omitempty"`

	WriteLogs []WriteLogInfo `json:",omitempty"`
	// LostWriteLogs names the mounts whose last synced changes this leader has given up in the last hour.
	LostWriteLogs []string `json:",omitempty"`
	// Awaited names some mounts that have not reconnected to this leader, while work on their drives waits. With Audit.
	Awaited []string `json:",omitempty"`

	Operations []Operation  `json:",omitempty"` // with Audit
	Failing    []FailingJob `json:",omitempty"` // with Audit
	Imports    []string     `json:",omitempty"` // with Audit: one location in each bucket from which drives read
	Buckets    []string     `json:",omitempty"` // with Audit: those of the S3 tier at the last count of blocks
	// Services, with Audit, has the buckets whose service is recorded. Imports leaves those out.
	Services []ImportedBucket `json:",omitempty"`
	// CutHistories has, with Audit, a warning for each drive whose history has lost changes early, by the drive's name.
	CutHistories map[string]string `json:",omitempty"`

	// StaleMaps: a client without HeaderRefreshesMaps is connected.
	StaleMaps bool `json:",omitempty"`
}

// AuditReport is what a leader knows from comparing its group's block table with
// the chunk servers.
type AuditReport struct {
	// Incarnations has the chunk.Health.Incarnation at which each server was
	// audited. A server at another one may lack blocks that the repair list omits.
	Incarnations map[chunk.ServerID]uint64
	Damaged      map[chunk.ServerID]int // copies that failed to read
	Lost         uint64                 // blocks without an intact copy
	Waiting      uint64                 `json:",omitempty"` // blocks that cannot be read until a server returns
	// Blocks stands in for the chunk.Health.Incarnation of a server that is too old to have one. It
	// is the most blocks that the server has stored since it was audited.
	Blocks map[chunk.ServerID]uint64 `json:",omitempty"`
}

// DriveUse is what a drive takes.
type DriveUse struct {
	ID       DriveID
	Name     string
	Bytes    uint64
	Files    uint64
	MaxBytes uint64 `json:",omitempty"` // quota; 0 = no limit
	MaxFiles uint64 `json:",omitempty"`
	Dropping bool
	Tiers    *TierUse  `json:",omitempty"` // nil if it never had a policy
	Space    *SpaceUse `json:",omitempty"` // as last measured; nil if it has never had a snapshot or a relative

	Limits   Limits   `json:",omitzero"`
	Settings Settings `json:",omitzero"` // read them with AllSettings

	// Programs up to release 0.6 have only these fields for the Settings.
	PackAfter   *time.Duration `json:",omitempty"`
	SharedPages bool           `json:",omitempty"`
}

// AllSettings returns the drive's settings, whichever release has sent or relayed u.
func (u *DriveUse) AllSettings() Settings {
	s := u.Settings
	s.PackAfter, s.SharedPages = (*Seconds)(u.PackAfter), u.SharedPages
	return s
}

// SessionInfo describes a mount.
type SessionInfo struct {
	ID     SessionID
	Drive  DriveID
	Path   string
	Mode   MountMode
	Client ClientInfo
	Opened int64 // Unix nanoseconds

	Workload string `json:",omitempty"` // see LabelWorkload
}

// RepairUse counts copies that are missing.
type RepairUse struct {
	Blocks uint64
	Bytes  uint64
}
