package meta

// Calls about rate limits and activity. Servers up to release da1075a lack them.
const (
	CallSetLimits = "SetLimits" // LimitsCall -> Empty
	CallActivity  = "Activity"  // ActivityCall -> ActivityReply
)

// LabelWorkload is the token label that names the bearer, as in "sandbox/NAME". Only the control plane sets it.
const LabelWorkload = "agentdrive/workload"

// Limits are the rate limits of a drive, per second and over all its mounts. Zero is no limit.
type Limits struct {
	MaxOps       uint64 `json:"max_ops,omitempty"`
	MaxBandwidth uint64 `json:"max_bandwidth,omitempty"` // bytes read and written
}

// LimitsCall changes a drive's Limits. A field that is absent stays.
type LimitsCall struct {
	Group                uint32
	Drive                DriveID
	MaxOps, MaxBandwidth *uint64
}

// Activity is what a drive or mount did in the last two seconds or so.
type Activity struct {
	Ops     float64 `json:"ops" doc:"Metadata operations per second"`
	Read    float64 `json:"read" doc:"Bytes per second"`
	Write   float64 `json:"write" doc:"Bytes per second, for one copy"`
	Latency float64 `json:"latency" doc:"Mean seconds of an operation at the server, including delays"`
	Recalls float64 `json:"recalls" doc:"Recalled leases per second"`
	Slowed  string  `json:"slowed,omitempty" enum:"limit,fairness" doc:"Why the servers delay requests, if they do"`
}

// Values of Activity.Slowed.
const (
	SlowedByLimit    = "limit"
	SlowedByFairness = "fairness"
)

// MountActivity is the Activity of one session.
type MountActivity struct {
	Session  SessionID `json:"session"`
	Workload string    `json:"workload,omitempty"` // see LabelWorkload
	Host     string    `json:"host"`
	Dir      string    `json:"dir"`
	Path     string    `json:"path"` // in the drive
	Activity
}

// DriveActivity is the Activity of a drive. It includes mounts that have just ended.
type DriveActivity struct {
	ID   DriveID `json:"id"`
	Name string  `json:"name"`
	Limits
	Activity
	Mounts []MountActivity `json:"mounts"`

	Contended []ContendedPath `json:"contended,omitempty"` // the worst few, the worst first
}

// ContendedPath is a file or directory that several mounts are competing for.
type ContendedPath struct {
	Path    string   `json:"path"`
	Mounts  []string `json:"mounts"`  // see MountName; the latest writers, and those that hold or want a lock
	Waiters int      `json:"waiters"` // blocked lock requests
}

// ActivityCall asks a group's leader about the drives that are mounted or were just used.
type ActivityCall struct {
	Group uint32
	After DriveID // continues a reply that had More
}

// ActivityReply answers ActivityCall, by ascending id.
type ActivityReply struct {
	Drives []DriveActivity
	More   bool
}
