//go:build linux

// Package tokencmd has the commands that issue and revoke credentials for a drive: tokens and S3 keys.
package tokencmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return append([]*cli.Command{s3KeyCommand(in)}, tokenCommands(in)...)
}
