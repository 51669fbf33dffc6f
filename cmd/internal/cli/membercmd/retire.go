//go:build linux

package membercmd

import (
	"context"
	"fmt"
	"net"
	"path"
	"slices"
	"strings"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func retireCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "server retire", Run: runServerRetire, Summary: "remove all servers of a host from the cluster for good",
		Help: `Does "agentdrive server remove" for each server of the host, which may be running or dead. Its
servers then exit and stay stopped. The other hosts need no change. Add a replacement first if fewer chunk servers
than copies would be left. If the command is interrupted, run it again to finish.`,
		Args:     []cli.Arg{{Name: "HOST", Help: `the host's address or name, as in "agentdrive server list"`}},
		Flags:    in.AdminFlags(cli.Flag{Name: "timeout", To: cli.DurationVar(&in.Timeout), Value: "TIME", Default: "24h", Help: "how long to wait for the removal"}),
		Examples: []cli.Example{{Line: "agentdrive server retire 10.0.0.2"}},
	}
}

func runServerRetire(ctx context.Context, a *cli.App, in *cli.Input) error {
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return a.WithCluster(in, func(c cli.Cluster) error {
		st, err := c.Health(ctx)
		if err != nil {
			return err
		}
		servers, err := serversToRetire(st, in.Args[0])
		if err != nil {
			return err
		}
		var names []string
		for _, ref := range servers {
			if err := checkNotStartedByUp(in, ref); err != nil {
				return err
			}
			if err := awaitRemoval(ctx, a, c, meta.RemoveCall{Server: ref}); err != nil {
				return err
			}
			names = append(names, ref.String())
		}
		return a.Result(map[string][]string{"removed": names}, "%s is retired; removed %s", in.Args[0], strings.Join(names, " and "))
	})
}

// hostOf returns the host of an address that may lack a port.
func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		address = host
	}
	return strings.ToLower(strings.Trim(address, "[]"))
}

// serversToRetire returns a host's servers in the order of st, which has metadata servers first.
// A dead one thus stops counting for majorities before the blocks are moved.
func serversToRetire(st admin.Status, name string) (servers []meta.ServerRef, _ error) {
	name = strings.TrimSpace(name)
	var hosts []string
	for _, s := range st.Servers {
		if hostOf(s.Address) == hostOf(name) || s.Domain != "" && strings.EqualFold(path.Base(s.Domain), name) {
			hosts = append(hosts, hostOf(s.Address))
		}
	}
	if hosts = slices.Compact(slices.Sorted(slices.Values(hosts))); len(hosts) == 0 {
		return nil, errs.E("", errs.NotExist, fmt.Sprintf("the cluster has no server on the host %q", name), nil).WithHint("see `agentdrive server list`")
	} else if len(hosts) > 1 {
		return nil, cli.Usage("several hosts are named %s", name).WithHint("use one of the addresses " + strings.Join(hosts, ", "))
	}
	remaining, hasChunkServer := 0, false
	for _, s := range st.Servers {
		if hostOf(s.Address) == hosts[0] {
			servers = append(servers, meta.ServerRef{Role: meta.Role(s.Role), ID: s.ID})
			hasChunkServer = hasChunkServer || s.Role == cluster.Chunkserver
		} else if s.Role == cluster.Chunkserver && s.Membership == string(meta.ServerActive) {
			remaining++
		}
	}
	if hasChunkServer && remaining < st.Copies {
		return nil, errs.E("", errs.Refused, fmt.Sprintf("without %s, %d chunk servers would be left for %d copies", name, remaining, st.Copies), nil).
			WithHint("first add a host with `agentdrive setup --join`")
	}
	return servers, nil
}
