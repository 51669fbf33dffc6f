package cli

import (
	"context"
	"io"
	"net"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/mountd"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/kube"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
)

// Deps is what the verbs stand on; main supplies it.
type Deps struct {
	Version string
	// Connect returns a client of the cluster whose metaservers listen on
	// servers. It need not reach any of them. key is the cluster's, nil if it is
	// not known: then the servers refuse most calls.
	Connect func(servers []string, key *trust.Key) (Cluster, error)
	Run     cluster.RunFunc  // runs a server
	Serve   mountd.ServeFunc // mounts and serves a drive
	// ControlPlane runs the control plane and the agent of this host until ctx
	// ends.
	ControlPlane func(ctx context.Context, c ControlPlane) error
	// EndSandboxes ends what sandboxes run in a data directory whose control
	// plane does not.
	EndSandboxes func(ctx context.Context, d cluster.Dir) error
	// ServeMounter serves the drives in this host's sandboxes until it is told
	// to stop. ready is called once it answers.
	ServeMounter func(ctx context.Context, c MounterConfig, ready func()) error
	// NodeAgent runs the agent of a Kubernetes node until ctx ends.
	NodeAgent func(ctx context.Context, c NodeAgent) error
	// Proxy runs a proxy until ctx ends.
	Proxy func(ctx context.Context, c ProxyConfig) error
	// Watch reports the changes in a drive until ctx ends or report fails.
	Watch func(ctx context.Context, c WatchConfig, report func(meta.Change) error) error
	// EndAbandoned ends the sessions that dead mount daemons have recorded in dir.
	EndAbandoned func(ctx context.Context, dir string)
}

// ControlPlane says how to run one.
type ControlPlane struct {
	Data    cluster.Dir
	Dir     plane.Dir // in Data
	Config  plane.Config
	Servers []string // metaservers of the cluster
	Key     *trust.Key
	KeyFile string // of Key, for volume daemons
	// API and Gateway are where it answers; they are closed at its end.
	API, Gateway net.Listener
	// APITLS and GatewayTLS are optional, and do not speak TLS yet.
	APITLS, GatewayTLS net.Listener
	// Kubernetes, if set, runs workloads as pods.
	Kubernetes *kube.Settings
	// Peer is optional, and receives the requests that other replicas forward.
	Peer      net.Listener
	TakeOver  bool // see replica.Election
	LogLevel  string
	LogFormat string
	Log       io.Writer
}

// Cluster is a client of a cluster. Calls wait for servers until ctx ends:
// errs.Unavailable or errs.Timeout. Safe for concurrent use.
type Cluster interface {
	Membership
	// Status describes the cluster as far as it answers; servers that do not
	// are listed as StateDown. errs.Unavailable: none answers. Pids and mounts
	// of this host may be left out.
	Status(ctx context.Context) (Status, error)
	// CreateDrive makes a drive. errs.Exist, errs.NameTooLong, errs.Invalid.
	CreateDrive(ctx context.Context, name string) (Drive, error)
	// Drives lists all drives by name.
	Drives(ctx context.Context) ([]Drive, error)
	// Drive returns one drive. errs.NotExist.
	Drive(ctx context.Context, name string) (Drive, error)
	// SetQuota changes the limits of a drive. errs.NotExist.
	SetQuota(ctx context.Context, name string, q Quota) (Drive, error)
	// SetTiers changes a drive's policy for cold blocks. It fills in the drive of call.
	SetTiers(ctx context.Context, name string, call meta.TiersCall) (Drive, error)
	// DeleteDrive removes a drive. errs.NotExist; errs.Busy while it is
	// mounted, unless force.
	DeleteDrive(ctx context.Context, name string, force bool) error
	// Revoke ends the mounts of a drive that were made with the tokens named, and
	// refuses those tokens from now on. It tells how many mounts ended.
	// errs.NotExist: there is no such drive.
	Revoke(ctx context.Context, drive string, tokens meta.Tokens) (int, error)
	// Close frees the connections.
	Close() error
}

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

	// OutOfSpace: it is not Serving, but only because the chunk servers are full.
	OutOfSpace bool `json:"out_of_space"`

	Problems       []Problem `json:"problems"` // Degraded, with remedies
	ClusterVersion uint32    `json:"cluster_version"`

	Copies           int       `json:"copies"`
	DownAfterSeconds uint64    `json:"down_after_seconds"`
	Rebalance        Rebalance `json:"rebalance"`

	Volumes []AttachedVolume `json:"volumes"`
	// Holdings is what the servers know of Volumes, and HoldingsErr why that is missing.
	Holdings    []volumes.Holding `json:"-"`
	HoldingsErr error             `json:"-"`

	plane.State
}

// Problem is one reason why a cluster is not healthy.
type Problem struct {
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
	// TooOld: nothing is known to be wrong, but a server is too old to confirm that.
	TooOld bool `json:"too_old,omitempty"`
}

// Space is the disk usage of a server, in bytes.
type Space struct {
	Used uint64 `json:"used"` // allocated on disk
	Live uint64 `json:"live"` // the part of Used that holds current data
	Free uint64 `json:"free"` // available for new data, without the reserve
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

// Drive is one drive.
type Drive struct {
	Name  string `json:"name"`
	ID    uint64 `json:"id"`
	Group uint32 `json:"group"`
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`
	// Limits of Bytes and Files; 0: there is none.
	MaxBytes uint64 `json:"max_bytes"`
	MaxFiles uint64 `json:"max_files"`

	Tiers *Tiers `json:"tiers,omitempty"`
}

// Quota is a change of limits: 0 takes one away, nil leaves it.
type Quota struct{ MaxBytes, MaxFiles *uint64 }

// Mount is one mount, as the servers' session or this host's registry knows
// it.
type Mount struct {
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
