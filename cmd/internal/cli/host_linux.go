package cli

import (
	"context"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/controlplane/node/oci"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/keeper"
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

const unknownCommandHint = "see `agentdrive help`"

// runInternal runs the processes that we start ourselves, and that do without the command tree.
// It reports whether args are those of one.
func (a *App) runInternal(ctx context.Context, args []string) (bool, error) {
	switch {
	case len(args) == 1 && args[0] == guestCommand().Name:
		return true, runGuest(ctx, a, nil) // it takes any variables
	case len(args) > 0 && args[0] == oci.VMCommand:
		return true, oci.RunVM(args[1:])
	case len(args) > 0 && args[0] == keeper.Command:
		return true, a.runKeeper(args[1:])
	case len(args) == 1 && args[0] == podInitName:
		return true, runPodInit(ctx, a, nil)
	}
	return false, nil
}
