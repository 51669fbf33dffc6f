package cli

import (
	"context"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/roles"
)

const afterRecovery = "follow `agentdrive status`, run `agentdrive fsck`, and repeat recent revocations of tokens and keys"

type recoverOptions struct {
	force, rejoin, groupsGiven bool
	groups                     string
}

func recoverCommand() *Command {
	o := new(recoverOptions)
	return &Command{
		Name: "cluster recover", Summary: "continue from the last metadata server",
		Help: `For a cluster in which most metadata servers have lost their directories for good. Stop all metadata
servers, and run this on the host of the survivor, as the user that runs it. It becomes the only member. Start it,
and start the others on empty directories: they join it.

If the survivor holds only some of the drive groups, use --group and --rejoin, as "Losing most metadata servers"
in docs/operations/cluster.md describes.

Changes that the survivor had missed are lost, including revocations of tokens and keys.
Without --force, this only checks that it can continue.`,
		Args: []Arg{{Name: "DIR", Help: "the survivor's data directory"}},
		Flags: []Flag{
			{Name: "force", To: boolVar(&o.force), NoEnv: true, Help: "give up the other metadata servers"},
			{Name: "group", To: stringVar(&o.groups), Given: &o.groupsGiven, Value: "LIST", NoEnv: true, Help: "recover only these Raft groups, such as 0,3"},
			{Name: "rejoin", To: boolVar(&o.rejoin), NoEnv: true, Help: "keep the drive groups, and join the server on which group 0 was recovered"},
		},
		Examples: []Example{{Line: "agentdrive cluster recover /srv/meta --force"}},
		Run:      o.run,
	}
}

func (o *recoverOptions) run(ctx context.Context, a *App, in *Input) error {
	if o.rejoin && o.groupsGiven {
		return usage("--rejoin cannot be combined with --group").WithHint("run the command with --group first, then with --rejoin")
	}
	if o.rejoin {
		r, err := roles.PrepareRejoin(in.Args[0], o.force)
		if err != nil {
			return err
		}
		return a.result(r, "start metaserver-%d with --join, and with the recovered server in --peers", r.Survivor)
	}
	var groups []uint32
	words := commaList(o.groups)
	for _, word := range words {
		if id, err := strconv.ParseUint(strings.TrimPrefix(word, "group-"), 10, 32); err == nil {
			groups = append(groups, uint32(id))
		}
	}
	if o.groupsGiven && len(groups) < max(len(words), 1) {
		return usage("--group is %q, but must list numbers", o.groups).WithHint("for example --group 0,3")
	}
	r, err := roles.Recover(ctx, in.Args[0], groups, o.force)
	if err != nil {
		return err
	}
	if o.groupsGiven {
		return a.result(r, "metaserver-%d is the only member of the groups %v; once the cluster serves, "+afterRecovery, r.Survivor, groups)
	}
	return a.result(r, "metaserver-%d is the only metadata server; start it, start the others on empty directories, "+
		"then "+afterRecovery, r.Survivor)
}
