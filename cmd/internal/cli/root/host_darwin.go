package root

import (
	"context"

	"agentdrive/cmd/internal/cli"
)

const unknownCommandHint = "see `agentdrive help`; mounts, servers and the commands of operators need Linux"

// RunAs is Run.
func RunAs(ctx context.Context, a *cli.App, _ string, args []string) int { return Run(ctx, a, args) }

func runInternal(context.Context, *cli.App, []string) (bool, error) { return false, nil }
