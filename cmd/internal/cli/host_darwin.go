package cli

import (
	"context"
	"slices"
)

// HostDeps is empty, because servers and mounts need Linux.
type HostDeps struct{}

const unknownCommandHint = "see `agentdrive help`; mounts, servers and the commands of operators need Linux"

// buildSections is the command table, without the commands that need Linux.
func buildSections(in *Input) []section {
	return []section{
		{"Account", append(loginCommands(in), versionCommand())},
		{"Storage", slices.Concat(driveCommands(in), driveSnapshotCommands(in))},
		{"Files", []*Command{lsCommand(in), cpCommand(in), catCommand(in), mvCommand(in), rmCommand(in), watchCommand(in), locksCommand(in), mcpCommand(in)}},
		{"Sandboxes", slices.Concat(sandboxCommands(in), sandboxSnapshotCommands(in), []*Command{deployCommand(in), envCommand(in)})},
		{"Agents and functions", slices.Concat(servedKind("agent").commands(in), servedKind("function").commands(in))},
		{"Jobs", jobCommands(in)},
		{"Models and policies", modelCommands(in)},
		{"Observability", telemetryCommands(in)},
	}
}

// RunAs is Run.
func (a *App) RunAs(ctx context.Context, _ string, args []string) int { return a.Run(ctx, args) }

func (a *App) runInternal(context.Context, []string) (bool, error) { return false, nil }
