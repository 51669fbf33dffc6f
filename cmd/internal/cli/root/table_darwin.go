package root

import (
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/accountcmd"
	"agentdrive/cmd/internal/cli/agentcmd"
	"agentdrive/cmd/internal/cli/drivecmd"
	"agentdrive/cmd/internal/cli/filecmd"
	"agentdrive/cmd/internal/cli/jobcmd"
	"agentdrive/cmd/internal/cli/modelcmd"
	"agentdrive/cmd/internal/cli/mountcmd"
	"agentdrive/cmd/internal/cli/sandboxcmd"
	"agentdrive/cmd/internal/cli/telemetrycmd"
)

// buildSections is the command table, without the commands that need Linux.
func buildSections(in *cli.Input) []section {
	files := filecmd.Commands(in)
	return []section{
		{"Account", append(accountcmd.Commands(in), versionCommand())},
		{"Storage", drivecmd.Commands(in)},
		{"Files", slices.Insert(files, len(files)-1, mountcmd.Commands(in)...)}, // mcp stays last
		{"Sandboxes", sandboxcmd.Commands(in)},
		{"Agents and functions", agentcmd.Commands(in)},
		{"Jobs", jobcmd.Commands(in)},
		{"Models and policies", modelcmd.Commands(in)},
		{"Observability", telemetrycmd.Commands(in)},
	}
}
