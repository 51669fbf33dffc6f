package root

import (
	"slices"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/accountcmd"
	"agentdrive/cmd/internal/cli/agentcmd"
	"agentdrive/cmd/internal/cli/backupcmd"
	"agentdrive/cmd/internal/cli/benchcmd"
	"agentdrive/cmd/internal/cli/clustercmd"
	"agentdrive/cmd/internal/cli/dockercmd"
	"agentdrive/cmd/internal/cli/drivecmd"
	"agentdrive/cmd/internal/cli/filecmd"
	"agentdrive/cmd/internal/cli/jobcmd"
	"agentdrive/cmd/internal/cli/kubecmd"
	"agentdrive/cmd/internal/cli/membercmd"
	"agentdrive/cmd/internal/cli/modelcmd"
	"agentdrive/cmd/internal/cli/mountcmd"
	"agentdrive/cmd/internal/cli/sandboxcmd"
	"agentdrive/cmd/internal/cli/servercmd"
	"agentdrive/cmd/internal/cli/telemetrycmd"
	"agentdrive/cmd/internal/cli/tokencmd"
	"agentdrive/cmd/internal/cli/trycmd"
	"agentdrive/cmd/internal/cli/volumecmd"
)

// buildSections is the command table. A name of two words, such as "drive create",
// makes a subcommand. The flags are bound to in and to new options structs.
func buildSections(in *cli.Input) []section {
	return []section{
		{"Your project", trycmd.Commands(in)},
		{"Account", accountcmd.Commands(in)},
		{"Cluster", append(clustercmd.Commands(in), versionCommand())},
		{"Storage", slices.Concat(drivecmd.Commands(in), tokencmd.Commands(in), volumecmd.Commands(in))},
		{"Mounts", mountcmd.Commands(in)},
		{"Files", filecmd.Commands(in)},
		{"Sandboxes", sandboxcmd.Commands(in)},
		{"Agents and functions", agentcmd.Commands(in)},
		{"Jobs", jobcmd.Commands(in)},
		{"Models and policies", modelcmd.Commands(in)},
		{"Observability", telemetrycmd.Commands(in)},
		{"Backups and checks", backupcmd.Commands(in)},
		{"Benchmarks", benchcmd.Commands(in)},
		{"Membership", membercmd.Commands(in)},
		{"Servers", servercmd.Commands(in)},
		{"Docker", dockercmd.Commands(in)},
		{"Kubernetes", kubecmd.Commands(in)},
	}
}
