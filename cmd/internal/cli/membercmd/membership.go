//go:build linux

package membercmd

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/survey"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

type membershipOptions struct {
	cancel, force bool
	copies        int
	downAfter     time.Duration
	compressAfter time.Duration

	replicas, groups int
	groupSize        *uint64

	copiesGiven, downAfterGiven, replicasGiven, groupsGiven bool
}

func membershipCommands(in *cli.Input) []*cli.Command {
	o := new(membershipOptions)
	flags := func(more ...cli.Flag) []cli.Flag {
		return append([]cli.Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag()}, more...)
	}
	wait := in.TimeoutFlag("the servers")
	return []*cli.Command{{
		Name: "server list", Run: runServerList, Summary: "list the servers of the cluster",
		Help:  "MEMBERSHIP is active, draining or out (down for too long) for a chunk server, and active, joining or leaving for a metadata server.",
		Flags: flags(),
	}, {
		Name: "server drain", Run: o.runServerDrain, Summary: "move all blocks off a chunk server",
		Help: `Returns at once. The server receives no new blocks and serves reads until its blocks have been
moved;
"agentdrive status" shows the progress.`,
		Args:     []cli.Arg{{Name: "SERVER", Help: "a chunk server, such as chunkserver-2"}},
		Flags:    flags(cli.Flag{Name: "cancel", To: cli.BoolVar(&o.cancel), NoEnv: true, Help: "stop draining, and move the server's share of the blocks back"}, wait),
		Examples: []cli.Example{{Line: "agentdrive server drain chunkserver-2"}},
	}, {
		Name: "server remove", Run: o.runServerRemove, Summary: "remove a server from the cluster for good",
		Help: `Drains a chunk server and waits until all its blocks are on other servers. Takes a metadata
server out of every Raft group. This also works for a server that is down. A running server then exits, and its
ID cannot be used again.

A removal that would leave fewer chunk servers than copies, or a Raft group without a working majority, is
refused. If the command is interrupted, draining goes on; run it again to finish.`,
		Args: []cli.Arg{{Name: "SERVER", Help: "a server, such as chunkserver-2 or metaserver-1"}},
		Flags: flags(
			cli.Flag{
				Name: "force", To: cli.BoolVar(&o.force), NoEnv: true,
				Help: "remove a chunk server that is down without waiting; blocks that have no other copy are lost",
			},
			cli.Flag{Name: "timeout", To: cli.DurationVar(&in.Timeout), Value: "TIME", Default: "24h", Help: "how long to wait for the removal"}),
		Examples: []cli.Example{{Line: "agentdrive server remove chunkserver-2"}},
	}, retireCommand(in), {
		Name: "server lead", Run: runServerLead, Summary: "make a metadata server the leader of every group that it holds",
		Args:     []cli.Arg{{Name: "SERVER", Help: "a metadata server, such as metaserver-2"}},
		Flags:    flags(wait),
		Examples: []cli.Example{{Line: "agentdrive server lead metaserver-2"}},
	}, {
		Name: "server resign", Run: runServerResign, Summary: "move the leaderships of a metadata server to others",
		Help:     "Use it before you stop the server, to spare mounts an election timeout.",
		Args:     []cli.Arg{{Name: "SERVER", Help: "a metadata server, such as metaserver-2"}},
		Flags:    flags(wait),
		Examples: []cli.Example{{Line: "agentdrive server resign metaserver-2"}},
	}, {
		Name: "cluster set", Run: o.runClusterSet, Summary: "change the replication and storage settings of the cluster",
		Flags: flags(
			cli.Flag{
				Name: "copies", To: cli.IntVar(&o.copies), Given: &o.copiesGiven, Value: "N", NoEnv: true,
				Help: "copies of each block, existing ones included; can only be raised from 1 to 3",
			},
			cli.Flag{
				Name: "down-after", To: cli.DurationVar(&o.downAfter), Given: &o.downAfterGiven, Value: "TIME", NoEnv: true,
				Help: "how long a server may be down before its blocks or drive groups are copied elsewhere (initially 10m)",
			},
			cli.Flag{
				Name: "compress-after", To: cli.NewValue(cli.Duration, &o.compressAfter, parseCompressAfter), Value: "TIME", NoEnv: true,
				Help: "age at which chunk servers compress the blocks of drives, or none (initially 30s)",
			},
			cli.Flag{
				Name: "metadata-replicas", To: cli.IntVar(&o.replicas), Given: &o.replicasGiven, Value: "N", NoEnv: true,
				Help: "metadata servers that hold each drive group: 3 or 5",
			},
			cli.Flag{
				Name: "groups", To: cli.IntVar(&o.groups), Given: &o.groupsGiven, Value: "N", NoEnv: true,
				Help: "add drive groups until there are this many, up to 64",
			},
			cli.Flag{
				Name: "group-size", To: cli.SizeVar(&o.groupSize), Value: "SIZE", NoEnv: true,
				Help: "add a drive group when all have this much metadata (initially 1GiB)",
			}, wait),
		Examples: []cli.Example{{Line: "agentdrive cluster set --copies 3", Does: "after adding two chunk servers to a single one"}},
	}}
}

var serverName = regexp.MustCompile(`^(meta|chunk)(?:server)?[-_ ]?(\d+)$`)

// parseServerRef reads a name such as "chunkserver-2". If only is not empty, the
// server must have that role, and a bare ID is enough.
func parseServerRef(name string, only meta.Role) (meta.ServerRef, error) {
	text := strings.ToLower(strings.TrimSpace(name))
	if _, err := strconv.Atoi(text); err == nil {
		text = string(only) + text
	}
	if m := serverName.FindStringSubmatch(text); m != nil {
		id, err := strconv.ParseUint(m[2], 10, 32)
		ref := meta.ServerRef{Role: meta.Role(m[1] + "server"), ID: uint32(id)}
		if only != "" && ref.Role != only {
			return ref, cli.Usage("this command needs a %s, not %s", only, ref).WithHint("see `agentdrive server list`")
		}
		if err == nil && id > 0 {
			return ref, nil
		}
	}
	return meta.ServerRef{}, cli.Usage("%.70q is not the name of a server", name).WithHint("use a name from `agentdrive server list`, such as chunkserver-2")
}

func runServerList(ctx context.Context, a *cli.App, in *cli.Input) error {
	st, err := survey.Look(ctx, a, in)
	if err != nil {
		return err
	}
	if a.JSON {
		return a.Result(map[string][]admin.Server{"servers": st.Servers}, "")
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tSTATE\tMEMBERSHIP\tADDRESS\tDOMAIN\tLIVE\tFREE\tLEADS")
	for _, s := range st.Servers {
		live, free := "-", "-"
		if s.Space != nil {
			live, free = display.Size(s.Space.Live), display.Size(s.Space.Free)
		}
		fmt.Fprintf(w, "%s-%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", s.Role, s.ID, s.State, s.Membership, s.Address, s.Domain, live, free, display.Leads(s.Groups))
	}
	w.Flush()
	b.WriteString(groupTable(st))
	if st.Rebalance.Pending() {
		fmt.Fprintf(&b, "\n%s\n", display.Rebalance(st.Rebalance))
	}
	return a.Print(b.String())
}

// groupTable lists where the drive groups are, unless all are on every server.
func groupTable(st *admin.Status) string {
	holders, drives, servers := map[uint32][]string{}, map[uint32]int{}, 0
	for _, s := range st.Servers {
		if s.Role == cluster.Metaserver {
			servers++
		}
		for _, g := range s.Groups {
			holders[g.ID] = append(holders[g.ID], fmt.Sprint(s.ID))
		}
	}
	if st.DriveGroups.Count == 0 || st.DriveGroups.Replicas == servers {
		return ""
	}
	for _, d := range st.Drives {
		drives[d.Group]++
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "\nGROUP\tDRIVES\tRUNS ON METASERVERS")
	for id := uint32(1); int(id) <= st.DriveGroups.Count; id++ {
		fmt.Fprintf(w, "%d\t%d\t%s\n", id, drives[id], strings.Join(holders[id], ", "))
	}
	w.Flush()
	return b.String()
}

// withServer runs a command on the server that its argument names.
func withServer(ctx context.Context, a *cli.App, in *cli.Input, only meta.Role, done string, f func(context.Context, cli.Cluster, meta.ServerRef) error) error {
	ref, err := parseServerRef(in.Args[0], only)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	if err := a.WithCluster(in, func(c cli.Cluster) error { return f(ctx, c, ref) }); err != nil {
		return err
	}
	return a.Result(map[string]string{"server": ref.String(), "state": done}, "%s is %s", ref, done)
}

func (o *membershipOptions) runServerDrain(ctx context.Context, a *cli.App, in *cli.Input) error {
	done := meta.ServerDraining
	if o.cancel {
		done = meta.ServerActive
	}
	return withServer(ctx, a, in, meta.ChunkServer, string(done), func(ctx context.Context, c cli.Cluster, ref meta.ServerRef) error {
		return c.Drain(ctx, meta.DrainCall{Server: chunk.ServerID(ref.ID), Cancel: o.cancel})
	})
}

func runServerLead(ctx context.Context, a *cli.App, in *cli.Input) error {
	return withServer(ctx, a, in, meta.MetaServer, "leader", func(ctx context.Context, c cli.Cluster, ref meta.ServerRef) error {
		return c.TransferLeadership(ctx, ref.ID)
	})
}

func runServerResign(ctx context.Context, a *cli.App, in *cli.Input) error {
	return withServer(ctx, a, in, meta.MetaServer, "follower", func(ctx context.Context, c cli.Cluster, ref meta.ServerRef) error {
		return c.Resign(ctx, ref.ID)
	})
}

func (o *membershipOptions) runServerRemove(ctx context.Context, a *cli.App, in *cli.Input) error {
	return withServer(ctx, a, in, "", string(meta.ServerRemoved), func(ctx context.Context, c cli.Cluster, ref meta.ServerRef) error {
		if o.force && ref.Role != meta.ChunkServer {
			return cli.Usage("--force applies to chunk servers only").WithHint("a metadata server that is down is removed without it")
		}
		if err := checkNotStartedByUp(in, ref); err != nil {
			return err
		}
		return awaitRemoval(ctx, a, c, meta.RemoveCall{Server: ref, Force: o.force})
	})
}

func checkNotStartedByUp(in *cli.Input, ref meta.ServerRef) error {
	if !startedByUp(in, ref) {
		return nil
	}
	return errs.E("", errs.Refused, ref.String()+" is run by `agentdrive up`, which would start it again", nil).
		WithHint("only servers that were started with their own command can be removed; a chunk server can still be drained")
}

func startedByUp(in *cli.Input, ref meta.ServerRef) bool {
	d, err := cli.DataDir(in)
	if err != nil || in.Servers != nil {
		return false
	}
	config, err := cluster.Load(d)
	return err == nil && slices.ContainsFunc(config.Servers, func(e cluster.Entry) bool { return e.Name() == ref.String() })
}

func awaitRemoval(ctx context.Context, a *cli.App, c cli.Cluster, call meta.RemoveCall) error {
	const noteEvery = 5 * time.Second
	var progress error
	for noted := time.Now().Add(time.Second - noteEvery); ctx.Err() == nil; {
		err := c.Remove(ctx, call)
		if errs.Is(err, errs.Again) {
			progress = err
		} else if err == nil || progress == nil || ctx.Err() == nil {
			return err
		}
		if time.Since(noted) >= noteEvery {
			noted = time.Now()
			a.Note("%s: %v", call.Server, progress)
		}
		_ = retry.Sleep(ctx, 2*survey.Pause)
	}
	return errs.E("", errs.Timeout, call.Server.String()+" has not been removed yet", progress).
		WithHint("the work goes on in the background; run this command again to finish")
}

func parseCompressAfter(where, text string) (time.Duration, string, error) {
	if strings.EqualFold(text, "none") {
		return meta.NeverCompress, text, nil
	}
	age, err := units.ParseDuration(text)
	if err != nil || age < 0 || !meta.IsValidCompressAfter(age) {
		return 0, "", cli.Usage("%s is %q, but must be a time from 1s to 24h, or none", where, text)
	}
	return age, text, nil
}

func (o *membershipOptions) runClusterSet(ctx context.Context, a *cli.App, in *cli.Input) error {
	call := meta.PolicyCall{Copies: o.copies, DownAfter: o.downAfter, CompressAfter: o.compressAfter, MetadataReplicas: o.replicas, Groups: o.groups}
	if o.groupSize != nil {
		call.GroupSize = *o.groupSize
	}
	switch {
	case o.replicasGiven && o.replicas != 3 && o.replicas != 5:
		return cli.Usage("--metadata-replicas is %d, but must be 3 or 5", o.replicas)
	case o.groupsGiven && (o.groups < 1 || o.groups > meta.MaxGroups):
		return cli.Usage("--groups is %d, but must be from 1 to %d", o.groups, meta.MaxGroups)
	case o.groupSize != nil && call.GroupSize < meta.MinGroupSize:
		return cli.Usage("--group-size is %s, but must be at least %s", display.Size(call.GroupSize), display.Size(meta.MinGroupSize))
	case o.copiesGiven && call.Copies != 1 && call.Copies != 3:
		return cli.Usage("--copies is %d, but must be 3 or 1", call.Copies)
	case o.downAfterGiven && call.DownAfter < time.Second:
		return cli.Usage("--down-after is %v, but must be at least 1s", call.DownAfter)
	case call == meta.PolicyCall{}:
		return cli.Usage("`agentdrive cluster set` needs a setting, such as --copies or --down-after").WithHint(cli.SeeHelp("cluster set"))
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	if err := a.WithCluster(in, func(c cli.Cluster) error { return c.SetPolicy(ctx, call) }); err != nil {
		return err
	}
	return a.Result(map[string]bool{"changed": true}, "settings changed; `agentdrive status` shows the progress")
}
