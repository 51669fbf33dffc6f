//go:build linux

package membercmd

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/recovery"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
)

const afterRecovery = "follow `agentdrive status`, run `agentdrive fsck`, and repeat recent revocations of tokens and keys"

type recoverOptions struct {
	force, keepTokens, rejoin, groupsGiven, giveUpGiven bool
	groups, giveUp                                      string
}

func recoverCommand(in *cli.Input) *cli.Command {
	o := new(recoverOptions)
	return &cli.Command{
		Name: "cluster recover", Summary: "continue after most metadata servers are lost",
		Help: `For a cluster in which most metadata servers of a Raft group have lost their directories for good. Start
the surviving servers as usual, and run this from any host. It asks them and the chunk servers, chooses the newest
replica of each group that has lost its majority, and says what will be lost. With --force, the servers then restart
themselves and continue from there. If it is interrupted, run it again.

The lost servers can no longer serve. The mounts and tokens of the recovered groups end, because revocations may be
among the lost changes.

A drive group of which no replica is left must be named with --give-up. It begins again empty, and its drives and volumes
are lost until they are restored from a backup.

With DIR, it asks no server, and makes the stopped server in that directory the only member. Tokens then stay valid,
and lost changes need "cluster accept-rollback". For a server that holds only some groups, run it with --group on the
newest replica of each, and with --rejoin on the survivors other than that of group 0; then start those with --join.`,
		Args: []cli.Arg{{Name: "DIR", Optional: true, Help: "the data directory of a stopped survivor"}},
		Flags: []cli.Flag{
			{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "give up the other metadata servers, and the changes that only they had"},
			{Name: "keep-tokens", To: cli.BoolVar(&o.keepTokens), NoEnv: true, Help: "keep tokens valid, and the mounts that have seen no lost change"},
			{Name: "give-up", To: cli.StringVar(&o.giveUp), Given: &o.giveUpGiven, Value: "LIST", NoEnv: true, Help: "give up these drive groups, which have lost all their replicas, such as 2,5"},
			{Name: "group", To: cli.StringVar(&o.groups), Given: &o.groupsGiven, Value: "LIST", NoEnv: true, Help: "with DIR: recover only these Raft groups, such as 0,3"},
			{Name: "rejoin", To: cli.BoolVar(&o.rejoin), NoEnv: true, Help: "with DIR: keep the drive groups, and join the server on which group 0 was recovered"},
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TimeoutFlag("the servers"),
		},
		Examples: []cli.Example{
			{Line: "agentdrive cluster recover --servers ms1:7001 --key cluster.key", Does: "show what would be lost"},
			{Line: "agentdrive cluster recover --servers ms1:7001 --key cluster.key --force"},
		},
		Run: o.run,
	}
}

func (o *recoverOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	giveUp, err := groupList("give-up", o.giveUp, o.giveUpGiven)
	if err != nil {
		return err
	} else if len(in.Args) > 0 && o.giveUpGiven {
		return cli.Usage("--give-up cannot be combined with a directory").WithHint("start the surviving servers, and name them with --servers")
	} else if len(in.Args) > 0 {
		return o.recoverDirectory(ctx, a, in)
	}
	if o.rejoin || o.groupsGiven {
		return cli.Usage("--group and --rejoin need the directory of a stopped server").WithHint("leave them out; the command finds the groups by itself")
	}
	key, err := cli.ClusterKey(in)
	if err != nil {
		return err
	} else if key == nil {
		return errs.E("", errs.Refused, "a recovery needs the cluster key", nil).WithHint("pass the key file with --key")
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		return o.recoverCluster(ctx, a, recovery.Cluster{Meta: c.Metadata(), Key: key, GiveUp: giveUp})
	})
}

func (o *recoverOptions) recoverCluster(ctx context.Context, a *cli.App, c recovery.Cluster) error {
	survey, err := c.Survey(ctx)
	if err != nil {
		return err
	}
	plan, err := recovery.NewPlan(survey, o.keepTokens)
	switch {
	case err != nil:
		return err
	case plan.Empty():
		return a.Result(plan, "every group has a majority of its servers; there is nothing to recover")
	case !o.force:
		if err := a.Result(plan, "%s", describePlan(plan)); err != nil {
			return err
		}
		return errs.E("", errs.Refused, "nothing was changed", nil).WithHint("start any lost server that still has its directory; if there is none, add --force")
	}
	a.Note("%s", describePlan(plan))
	if err := c.Apply(ctx, survey, plan); err != nil {
		return err
	}
	lines := []string{"recovered; start the lost servers on empty directories, unmount and mount the drives, follow `agentdrive status`, and run `agentdrive fsck --repair`"}
	for _, g := range plan.Groups {
		for _, mount := range g.LostWrites {
			lines = append(lines, "the last synced writes of "+mount+" may be lost: its write log could not be replayed")
		}
		for _, failure := range g.WaitingLogs {
			lines = append(lines, failure+"; start those servers")
		}
	}
	return a.Result(plan, "%s", strings.Join(lines, "\n"))
}

func describePlan(p *recovery.Plan) string {
	if len(p.Groups) == 0 {
		return "some servers have replicas from before the last recovery; they will join the cluster again"
	}
	lines := []string{fmt.Sprintf("lost, or without their data: metadata servers %v", p.Lost)}
	for _, g := range p.Groups {
		holds := "volumes and drives"
		if g.Group == 0 {
			holds = "names of drives, settings, API records and API keys"
		} else if len(g.Drives) > 0 {
			holds += ": " + strings.Join(g.Drives, ", ")
		}
		if g.GivenUp {
			lines = append(lines, fmt.Sprintf("group %d has no replica, and begins again on metaserver-%d\n  lost until they are restored from a backup: %s",
				g.Group, g.Survivor, cmp.Or(strings.Join(g.Drives, ", "), "no drives")))
			continue
		}
		after := "that it lacks"
		if !g.LastChange.IsZero() {
			after = "after " + g.LastChange.Local().Format(time.DateTime+" MST")
		}
		known := "the chunk servers know of none"
		if g.LostChanges > 0 {
			known = "there are at least " + strconv.FormatUint(g.LostChanges, 10)
		}
		lines = append(lines, fmt.Sprintf("group %d (%s) continues from metaserver-%d\n  changes %s are lost; %s", g.Group, holds, g.Survivor, after, known))
		for _, mount := range g.LostWrites {
			lines = append(lines, "  the last synced writes of "+mount+" are lost, unless you add --keep-tokens")
		}
		if n := len(g.WriteLogs) - len(g.LostWrites); n > 0 {
			lines = append(lines, fmt.Sprintf("  write logs of mounts that are replayed from the chunk servers: %d", n))
		}
	}
	if len(p.SilentChunkServers) > 0 {
		lines = append(lines, fmt.Sprintf("chunk servers %v do not answer, and may know of more changes", p.SilentChunkServers))
	}
	if p.EndsTokens {
		lines = append(lines, "all mounts, attachments, tokens and S3 keys of these groups end")
	} else if p.Groups[len(p.Groups)-1].Group != 0 {
		lines = append(lines, "tokens stay valid: repeat recent revocations")
	}
	if p.Groups[0].Group == 0 {
		lines = append(lines, "repeat recent revocations of API keys, and recent changes of permissions")
	}
	return strings.Join(lines, "\n")
}

func (o *recoverOptions) recoverDirectory(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.rejoin && o.groupsGiven {
		return cli.Usage("--rejoin cannot be combined with --group").WithHint("run the command with --group first, then with --rejoin")
	}
	if o.rejoin {
		r, err := roles.PrepareRejoin(in.Args[0], o.force)
		if err != nil {
			return err
		}
		return a.Result(r, "start metaserver-%d with --join, and with the recovered server in --peers", r.Survivor)
	}
	groups, err := groupList("group", o.groups, o.groupsGiven)
	if err != nil {
		return err
	}
	r, err := roles.Recover(ctx, in.Args[0], groups, o.force)
	if err != nil {
		return err
	}
	if o.groupsGiven {
		return a.Result(r, "metaserver-%d is the only member of the groups %v; once the cluster serves, "+afterRecovery, r.Survivor, groups)
	}
	return a.Result(r, "metaserver-%d is the only metadata server; start it, start the others on empty directories, "+
		"then "+afterRecovery, r.Survivor)
}

// groupList parses the value of a flag that lists Raft groups.
func groupList(flag, value string, given bool) (groups []uint32, _ error) {
	words := cli.LowerWords(value)
	for _, word := range words {
		if id, err := strconv.ParseUint(strings.TrimPrefix(word, "group-"), 10, 32); err == nil {
			groups = append(groups, uint32(id))
		}
	}
	if given && len(groups) < max(len(words), 1) {
		return nil, cli.Usage("--%s is %q, but must list numbers", flag, value).WithHint("for example --" + flag + " 1,3")
	}
	return groups, nil
}
