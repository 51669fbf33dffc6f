// Package agentcmd has the commands for deployed agents and functions.
package agentcmd

import (
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/workload"
)

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	return slices.Concat(workload.Kind("agent").Commands(in), workload.Kind("function").Commands(in))
}
