package drive

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Cluster is the part of a cluster that drives need. The cluster decides which
// drives there are. Safe for concurrent use.
type Cluster interface {
	// Find returns errs.NotExist for an unknown name.
	Find(ctx context.Context, name string) (meta.DriveInfo, error)
	// Ensure returns the drive of that name, making it if there is none.
	Ensure(ctx context.Context, name string) (meta.DriveInfo, error)
	// List returns all drives by name.
	List(ctx context.Context) ([]meta.DriveInfo, error)
	// Delete removes a drive, also while it is mounted. errs.NotExist.
	Delete(ctx context.Context, name string) error
}

// Servers are a Cluster reached through its metadata servers.
type Servers struct{ Client *metaclient.Client }

// Find implements Cluster.
func (s Servers) Find(ctx context.Context, name string) (d meta.DriveInfo, err error) {
	err = s.Client.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d)
	return d, err
}

// Ensure implements Cluster.
func (s Servers) Ensure(ctx context.Context, name string) (d meta.DriveInfo, err error) {
	err = s.Client.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: name, IfNotExists: true}, &d)
	return d, err
}

// List implements Cluster.
func (s Servers) List(ctx context.Context) ([]meta.DriveInfo, error) {
	return s.Client.Drives(ctx)
}

// changeSource is a Cluster that can tell what has changed in its list.
type changeSource interface {
	changes(ctx context.Context, since meta.DrivesPosition) (meta.DriveChangesReply, error)
}

func (s Servers) changes(ctx context.Context, since meta.DrivesPosition) (r meta.DriveChangesReply, err error) {
	err = s.Client.Leader(ctx, 0, meta.CallDriveChanges, &since, &r)
	return r, err
}

// Delete implements Cluster.
func (s Servers) Delete(ctx context.Context, name string) error {
	return s.Client.DeleteDrive(ctx, meta.DriveCall{Name: name, Force: true})
}

const (
	// between stands in cluster names between workspace and drive. The API
	// creates no name that contains it; for those of the command line, see owns.
	between   = "--"
	longest   = 63 // bytes of a cluster name
	shortPart = 20 // bytes that a shortened name keeps of the workspace, and of the drive
)

// ClusterName is the name that a drive has in the cluster: its own in the
// default workspace, else WORKSPACE--NAME, cut and with a hash where that is
// too long.
func (s *Service) ClusterName(workspace, name string) string {
	if workspace == s.Workspace {
		return name
	}
	full := workspace + between + name
	if len(full) <= longest {
		return full
	}
	sum := sha256.Sum256([]byte(full))
	short := func(s string) string { return strings.TrimRight(s[:min(len(s), shortPart)], "-") }
	return short(workspace) + between + short(name) + between + hex.EncodeToString(sum[:8])
}

// nameIn is the reverse of ClusterName. It reports false if no name in the workspace gives clusterName.
func (s *Service) nameIn(workspace, clusterName string) (string, bool) {
	if workspace == s.Workspace {
		return clusterName, true
	}
	return strings.CutPrefix(clusterName, workspace+between)
}
