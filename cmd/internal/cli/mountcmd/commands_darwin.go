package mountcmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group that need no mount.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{watchCommand(in), locksCommand(in)}
}
