package cli

import (
	"context"
	"log/slog"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/obs"
)

// HostDeps holds the dependencies of the commands that need Linux.
type HostDeps struct {
	Run cluster.RunFunc // runs a server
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
	// EndAbandoned ends the sessions that dead mount daemons have recorded in dir.
	EndAbandoned func(ctx context.Context, dir string)
}

// KeeperLog returns the log of a daemon's keeper.
func (a *App) KeeperLog() *slog.Logger {
	return slog.New(slog.NewTextHandler(obs.LogWriter(a.Stderr), nil)).With("component", keeper.Command)
}

// AttachKeeper makes this daemon's work survive it.
func (a *App) AttachKeeper(ctx context.Context) (*keeper.Link, error) {
	return keeper.Attach(ctx, a.CommandLine, a.KeeperLog())
}
