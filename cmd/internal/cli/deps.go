package cli

import (
	"context"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Deps holds the dependencies of the commands; main supplies it.
type Deps struct {
	Version string
	// HostConfig has the files that `agentdrive setup` writes; "" for none.
	HostConfig hostconfig.Dir
	// Connect returns a client of the cluster whose metaservers listen on
	// servers. It need not reach any of them. key is the cluster's, nil if it is
	// not known: then the servers refuse most calls.
	Connect func(servers []string, key *trust.Key) (Cluster, error)
	// Watch reports the changes in a drive until ctx ends or report fails.
	Watch func(ctx context.Context, c session.WatchConfig, report func(meta.Change) error) error
	// WithSession calls use with a session that has no mount.
	WithSession func(ctx context.Context, c session.Config, use func(*fuseclient.Client) error) error
	HostDeps
}

// Cluster is a client of a cluster. Calls wait for servers until ctx ends:
// errs.Unavailable or errs.Timeout. Safe for concurrent use.
type Cluster interface {
	Membership
	DriveAdmin
	DriveDetails
	// Status describes the cluster as far as it answers; servers that do not
	// are listed as StateDown. errs.Unavailable: none answers. Pids and mounts
	// of this host may be left out.
	Status(ctx context.Context) (admin.Status, error)
	// Health is Status without drives and volumes.
	Health(ctx context.Context) (admin.Status, error)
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

// DriveDetails is the part of a Cluster that adds to listed drives what needs further calls.
type DriveDetails interface {
	// AddLifetimes fills in when the control plane will delete these drives.
	AddLifetimes(ctx context.Context, drives []admin.Drive) error
	// AddForkStates fills in the ForkState of the forks among these drives. After an error, some may lack it.
	AddForkStates(ctx context.Context, drives []admin.Drive) error
}

// Membership changes the servers of a cluster; see the calls in package meta.
type Membership interface {
	Drain(ctx context.Context, call meta.DrainCall) error
	// Remove fails with errs.Again while the removal is in progress.
	Remove(ctx context.Context, call meta.RemoveCall) error
	SetPolicy(ctx context.Context, call meta.PolicyCall) error
	// TransferLeadership makes a metadata server the leader of every group that it holds.
	TransferLeadership(ctx context.Context, to uint32) error
	// Resign moves the leaderships of a metadata server to others.
	Resign(ctx context.Context, id uint32) error
	// ClaimBucket makes the cluster the owner of its objects in s3://BUCKET/PREFIX.
	ClaimBucket(ctx context.Context, bucket string) error
	// AcceptRollback lets the groups with outdated metadata delete again, and counts them.
	AcceptRollback(ctx context.Context) (groups int, err error)
}
