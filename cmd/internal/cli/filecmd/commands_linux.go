package filecmd

import "agentdrive/cmd/internal/cli"

// hostCommands returns the commands of this group that need Linux.
func hostCommands(in *cli.Input) []*cli.Command {
	return []*cli.Command{warmCommand(in)}
}
