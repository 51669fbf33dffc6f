//go:build linux

// Package backupcmd has the commands that back up, restore and check a cluster.
package backupcmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{backupCommand(in), pruneCommand(), restoreCommand(in), fsckCommand(in)}
}
