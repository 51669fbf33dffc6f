package drivecmd

import "agentdrive/cmd/internal/cli"

func hostCommands(*cli.Input) []*cli.Command { return nil }
