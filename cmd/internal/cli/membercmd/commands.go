//go:build linux

// Package membercmd has the subcommands of `server` and `cluster`: membership, settings, keys and recovery.
package membercmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return append(membershipCommands(in), ownershipCommands(in)...)
}
