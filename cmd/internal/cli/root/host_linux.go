package root

import (
	"context"

	"agentdrive/cmd/internal/bindexec"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/kubecmd"
	"agentdrive/cmd/internal/guestmain"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/daemon/keeper"
)

const unknownCommandHint = "see `agentdrive help`"

// runInternal runs the processes that we start ourselves, and that do without the command tree.
// It reports whether args are those of one.
func runInternal(ctx context.Context, a *cli.App, args []string) (bool, error) {
	switch {
	case len(args) == 1 && args[0] == "guest":
		return true, guestmain.Run(ctx, a.Version, a.Stderr) // it takes any variables
	case len(args) > 0 && args[0] == oci.VMCommand:
		return true, oci.RunVM(args[1:])
	case len(args) > 0 && args[0] == keeper.Command:
		return true, keeper.Run(args[1:], a.KeeperLog()) // it ignores signals, and ends with its daemon
	case len(args) > 0 && args[0] == bindexec.HelperName:
		return true, cli.Exited(bindexec.RunHelper(args[1:], a.Stderr))
	case len(args) == 1 && args[0] == kubecmd.PodInitName:
		return true, kubecmd.RunPodInit(ctx, a, nil)
	}
	return false, nil
}
