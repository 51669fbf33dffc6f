package drivecmd

import "agentdrive/cmd/internal/cli"

// hostCommands returns the commands of this group that need Linux.
func hostCommands(in *cli.Input) []*cli.Command {
	return append(driveImportCommands(in), drivePushCommand(in))
}
