package mountcmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{
		mountCommand(in), umountCommand(in), syncCommand(in), quiesceCommand(in), resumeCommand(in),
		reloadCommand(in), detachAllCommand(in), watchCommand(in), locksCommand(in), statsCommand(in),
	}
}
