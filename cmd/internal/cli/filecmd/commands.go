// Package filecmd has the commands that read and change the files of a drive without a mount.
package filecmd

import (
	"slices"

	"agentdrive/cmd/internal/cli"
)

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return slices.Concat(
		[]*cli.Command{lsCommand(in), cpCommand(in), catCommand(in), mvCommand(in), rmCommand(in)},
		hostCommands(in),
		[]*cli.Command{mcpCommand(in)},
	)
}
