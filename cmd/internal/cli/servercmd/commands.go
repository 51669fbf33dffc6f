//go:build linux

// Package servercmd has the commands that run one server or daemon, and the hidden commands that run inside sandboxes.
package servercmd

import "agentdrive/cmd/internal/cli"

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return []*cli.Command{
		keyCommand(in), metaserverCommand(in), chunkserverCommand(in), proxyCommand(in), s3Command(in), controlplaneCommand(in),
		mounterCommand(in), mountHelperCommand(), guestCommand(), mcpBridgeCommand(), codeModeCommand(), confineCommand(),
	}
}
