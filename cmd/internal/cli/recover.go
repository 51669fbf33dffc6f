package cli

import (
	"context"

	"agentdrive/cmd/internal/roles"
)

func recoverCommand() *Command {
	var force bool
	return &Command{
		Name: "cluster recover", Summary: "continue from the last metadata server",
		Help: `For a cluster in which most metadata servers have lost their directories for good. Stop all metadata
servers, and run this on the host of the survivor, as the user that runs it. It becomes the only member. Start it,
and start the others on empty directories: they join it.

Changes that the survivor had missed are lost. Without --force, this only checks that it can continue.`,
		Args:     []Arg{{Name: "DIR", Help: "the survivor's data directory"}},
		Flags:    []Flag{{Name: "force", To: boolVar(&force), NoEnv: true, Help: "give up the other metadata servers"}},
		Examples: []Example{{Line: "agentdrive cluster recover /srv/meta --force"}},
		Run: func(ctx context.Context, a *App, in *Input) error {
			r, err := roles.Recover(ctx, in.Args[0], force)
			if err != nil {
				return err
			}
			return a.result(r, "metaserver-%d is the only metadata server; start it, start the others on empty directories, "+
				"then follow `agentdrive status` and run `agentdrive fsck`", r.Survivor)
		},
	}
}
