package admin

import (
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/lifetime"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// States of a server.
const (
	StateUp   = "up"
	StateDown = "down"
)

// Status is the answer of `status --json`. Keys are added, never renamed.
type Status struct {
	Version  string   `json:"version"`
	Cluster  string   `json:"cluster"`  // id in hex
	Healthy  bool     `json:"healthy"`  // Problems is empty
	Serving  bool     `json:"serving"`  // majorities live
	Degraded []string `json:"degraded"` // reasons for not being healthy
	Servers  []Server `json:"servers"`
	Drives   []Drive  `json:"drives"`
	Mounts   []Mount  `json:"mounts"`
	Repair   Repair   `json:"repair"`

	// DrivesIncomplete: the servers were too slow to list the drives, their sizes or their operations.
	DrivesIncomplete bool `json:"drives_incomplete,omitempty"`

	// OutOfSpace: it is not Serving, but only because the chunk servers are full.
	OutOfSpace bool `json:"out_of_space"`

	Problems       []health.Problem `json:"problems"` // Degraded, with remedies
	ClusterVersion uint32           `json:"cluster_version"`

	Copies           int         `json:"copies"`
	DownAfterSeconds uint64      `json:"down_after_seconds"`
	Rebalance        Rebalance   `json:"rebalance"`
	DriveGroups      DriveGroups `json:"drive_groups,omitzero"`

	CompressAfterSeconds uint64 `json:"compress_after_seconds"` // 0: chunk servers do not compress

	// CutHistories has a warning for each drive whose history has lost changes early. No remedy brings those back, so the cluster can be healthy.
	CutHistories map[string]string `json:"cut_histories,omitempty"`

	Operations    []Operation    `json:"operations,omitempty"`
	StoredVolumes []StoredVolume `json:"stored_volumes,omitempty"`

	Volumes []AttachedVolume `json:"volumes"`
	// Holdings is what the servers know of Volumes, and HoldingsErr why that is missing.
	Holdings    []volumes.Holding `json:"-"`
	HoldingsErr error             `json:"-"`
	// VolumesConverting is set while a volume has blocks that are not stored as its policy asks.
	VolumesConverting bool `json:"-"`
	// VersionRising is set while features that all servers support would still be refused.
	VersionRising bool `json:"-"`
	// Replayed grows while metadata servers work off their logs, and is 0 if they have nothing left.
	Replayed uint64 `json:"-"`

	plane.State
}

// Space is the disk usage of a server, in bytes.
type Space struct {
	Used uint64 `json:"used"` // allocated on disk
	Live uint64 `json:"live"` // the part of Used that holds current data
	Free uint64 `json:"free"` // available for new data, without the reserve

	Saved uint64 `json:"saved,omitempty"` // how much larger Live would be without compression
}

// Server is one server of a Status.
type Server struct {
	Role    string  `json:"role"` // metaserver or chunkserver
	ID      uint32  `json:"id"`
	Pid     int     `json:"pid"`
	Address string  `json:"address"`
	State   string  `json:"state"`  // StateUp, StateDown, or a phase between
	Leader  bool    `json:"leader"` // leads the drives' group
	Groups  []Group `json:"groups"` // Raft groups that it serves

	Version string `json:"version,omitempty"` // of the program
	Space   *Space `json:"space,omitempty"`

	Membership string `json:"membership,omitempty"` // see `server list`
	Domain     string `json:"domain,omitempty"`     // ZONE/RACK/HOST of a chunk server
}

// Group is a server's part in one Raft group.
type Group struct {
	ID     uint32 `json:"id"`     // 0 is the cluster's own, 1 and on hold drives
	Leader bool   `json:"leader"` // this server leads it
}

// DriveGroups has the settings of the Raft groups that hold drives.
type DriveGroups struct {
	Count    int    `json:"count"`
	Replicas int    `json:"replicas"` // of each
	Size     uint64 `json:"size"`     // the bytes at which one is full
}

// Drive is one drive.
type Drive struct {
	Name  string `json:"name"`
	ID    uint64 `json:"id"`
	Group uint32 `json:"group"`
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`
	// UsageUnknown: in a Status or a list, the group's leader has not reported the drive. The fields from Bytes on are zero.
	UsageUnknown bool `json:"usage_unknown,omitempty"`
	// Limits of Bytes and Files; 0: there is none.
	MaxBytes uint64 `json:"max_bytes"`
	MaxFiles uint64 `json:"max_files"`
	meta.Limits
	lifetime.Lifetime // see Client.AddLifetimes
	meta.Settings

	// ForkState is filled in by Client.AddForkStates. It is empty for other drives than forks, and if the servers have not told it.
	ForkState meta.ForkState `json:"fork_state,omitempty"`

	// DirQuotas is filled in only for a single drive.
	DirQuotas []meta.DirQuota `json:"directory_quotas,omitempty"`

	Tiers      *Tiers `json:"tiers,omitempty"`
	*Retention        // in a Status, only for drives with snapshots or relatives
	*Family           // only for a single drive
}

// Quota is a change of limits: 0 takes one away, nil leaves it.
type Quota struct{ MaxBytes, MaxFiles *uint64 }

// Mount is one mount, as the servers' session or this host's registry knows
// it.
type Mount struct {
	Name    string `json:"name,omitempty"` // see meta.MountName; absent if the servers do not know the mount
	Drive   string `json:"drive"`
	Path    string `json:"path"`
	Dir     string `json:"dir"`
	Pid     int    `json:"pid"`
	Session uint64 `json:"session"`
	Mode    string `json:"mode"`  // rw, append or ro
	State   string `json:"state"` // mountd's states
	Why     string `json:"why,omitempty"`
}

// Repair is the repair list.
type Repair struct {
	Blocks uint64 `json:"blocks"`
	Bytes  uint64 `json:"bytes"`
}

// Rebalance is the progress of moving blocks between chunk servers.
type Rebalance struct {
	Blocks      uint64 `json:"blocks"` // left to move
	Bytes       uint64 `json:"bytes"`
	SecondsLeft uint64 `json:"seconds_left,omitempty"` // an estimate
	Blocked     string `json:"blocked,omitempty"`      // why some blocks cannot move
	// Groups: replicas or leaderships of drive groups have yet to be spread over the metadata servers.
	Groups bool `json:"groups,omitempty"`
}

// Pending reports whether anything is left to move.
func (r Rebalance) Pending() bool { return r.Blocks > 0 || r.Groups }

// AttachedVolume is a volume that has a holder, in a Status.
type AttachedVolume struct {
	volumes.Ref
	AttachedTo string `json:"attached_to"`
	Host       string `json:"host"`
	volumes.Condition
}
