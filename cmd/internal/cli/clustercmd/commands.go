//go:build linux

// Package clustercmd has the commands that start, stop and observe the cluster on this machine.
package clustercmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{upCommand(in), downCommand(in), setupCommand(in), statusCommand(in), topCommand(in), logsCommand(in), doctorCommand(in)}
}
