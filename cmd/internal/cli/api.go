package cli

import (
	"context"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Deps holds the dependencies of the commands; main supplies it.
type Deps struct {
	Version string
	// Connect returns a client of the cluster whose metaservers listen on
	// servers. It need not reach any of them. key is the cluster's, nil if it is
	// not known: then the servers refuse most calls.
	Connect func(servers []string, key *trust.Key) (Cluster, error)
	Run     cluster.RunFunc // runs a server
	// Serve mounts and serves a drive, as a mountd.ServeFunc does.
	Serve func(ctx context.Context, t session.Target) (mountd.Filesystem, error)
	// ControlPlane runs the control plane and the agent of this host until ctx
	// ends.
	ControlPlane func(ctx context.Context, c roles.ControlPlane) error
	// EndSandboxes ends what sandboxes run in a data directory whose control
	// plane does not.
	EndSandboxes func(ctx context.Context, d cluster.Dir) error
	// ServeMounter serves the drives in this host's sandboxes until it is told
	// to stop. ready is called once it answers.
	ServeMounter func(ctx context.Context, c roles.MounterConfig, ready func()) error
	// NodeAgent runs the agent of a Kubernetes node until ctx ends.
	NodeAgent func(ctx context.Context, c roles.NodeAgent) error
	// S3 runs an S3 endpoint until ctx ends.
	S3 func(ctx context.Context, c roles.S3Config) error
	// Proxy runs a proxy until ctx ends.
	Proxy func(ctx context.Context, c roles.ProxyConfig) error
	// Watch reports the changes in a drive until ctx ends or report fails.
	Watch func(ctx context.Context, c session.WatchConfig, report func(meta.Change) error) error
	// WithSession calls use with a session that has no mount.
	WithSession func(ctx context.Context, c session.Config, use func(*fuseclient.Client) error) error
	// EndAbandoned ends the sessions that dead mount daemons have recorded in dir.
	EndAbandoned func(ctx context.Context, dir string)
}

// Cluster is a client of a cluster. Calls wait for servers until ctx ends:
// errs.Unavailable or errs.Timeout. Safe for concurrent use.
type Cluster interface {
	Membership
	DriveAdmin
	// Status describes the cluster as far as it answers; servers that do not
	// are listed as StateDown. errs.Unavailable: none answers. Pids and mounts
	// of this host may be left out.
	Status(ctx context.Context) (admin.Status, error)
	// Close frees the connections.
	Close() error
}

// DriveAdmin is the part of a Cluster that manages drives.
type DriveAdmin interface {
	// CreateDrive makes a drive. errs.Exist, errs.NameTooLong, errs.Invalid.
	CreateDrive(ctx context.Context, name string) (admin.Drive, error)
	// Drives lists all drives by name.
	Drives(ctx context.Context) ([]admin.Drive, error)
	// Drive returns one drive. errs.NotExist.
	Drive(ctx context.Context, name string) (admin.Drive, error)
	// SetQuota changes the limits of a drive. errs.NotExist.
	SetQuota(ctx context.Context, name string, q admin.Quota) (admin.Drive, error)
	// SetTiers changes a drive's policy for cold blocks. It fills in the drive of call.
	SetTiers(ctx context.Context, name string, call meta.TiersCall) (admin.Drive, error)
	// DeleteDrive removes a drive. errs.NotExist; errs.Busy while it is
	// mounted, unless force.
	DeleteDrive(ctx context.Context, name string, force bool) error
	// Revoke ends the mounts of a drive that were made with the tokens named, and
	// refuses those tokens from now on. It tells how many mounts ended.
	// errs.NotExist: there is no such drive.
	Revoke(ctx context.Context, drive string, tokens meta.Tokens) (int, error)
	// Family describes the snapshots and relatives of a drive. It returns nil for a
	// snapshot, and if the servers are too old.
	Family(ctx context.Context, drive string) (*admin.Family, error)
	// Metadata returns the client for snapshots, forks and merges.
	Metadata() *metaclient.Client
}
