//go:build linux

package clustercmd

import (
	"context"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/setup"
)

type setupOptions struct {
	setup.Options
	self []setup.Host
	join bool // a switch, as for metaserver
}

func setupCommand(in *cli.Input) *cli.Command {
	o := new(setupOptions)
	return &cli.Command{
		Name: "setup", Run: o.runSetup, NewData: true, Summary: "make this host part of a cluster, under systemd",
		Help: `Run the same command as root on each host of a new cluster, after copying the cluster key to all
of them. It writes the files in /etc/agentdrive, enables and starts the units, and names the hosts that the cluster
is still waiting for. On the last host it returns when the cluster is serving. Root's commands and fstab then use
that cluster by default.

A host is a name or an IP address. Its servers listen on ports 7001 and 7002, or for HOST:PORT on PORT and the
next. The command changes nothing if a check fails, and is safe to repeat.`,
		Args: []cli.Arg{{Name: "HOST", Optional: true, Help: "with --join, any host of the cluster"}},
		Flags: []cli.Flag{
			hostsFlag(&o.Hosts, "hosts", "HOST,...", "all hosts of a new cluster, in any order: one, or at least three"),
			{Name: "join", To: cli.NewValue(cli.Bool, &o.join, o.parseJoin), NoEnv: true, Help: "add this host to the running cluster of HOST"},
			hostsFlag(&o.self, "address", "HOST", "with --join, this host's name or address (default: the address from which it reaches the cluster)"),
			{Name: "mount-only", To: cli.BoolVar(&o.MountOnly), NoEnv: true, Help: "start no metadata server and no chunk server on this host"},
			{Name: "controlplane", To: cli.BoolVar(&o.ControlPlane), NoEnv: true, Help: "also run the control plane and sandboxes on this host"},
			{Name: "take-over", To: cli.BoolVar(&o.TakeOver), NoEnv: true, Help: "with --controlplane, replace the leader on a host that is gone for good, and start all sandboxes again here"},
			pathFlag(&o.Data, "data", "DIR", "directory for the data of all units (default: /var/lib/agentdrive)"),
			pathFlag(&o.KeyFile, "key", "FILE", "cluster key file (default: /etc/agentdrive/cluster.key)"),
			in.TimeoutFlag("the cluster"),
		},
		Examples: []cli.Example{
			{Line: "agentdrive setup --hosts 10.0.0.1,10.0.0.2,10.0.0.3", Does: "on each of the three"},
			{Line: "agentdrive setup --join 10.0.0.1", Does: "on a fourth host"},
			{Line: "agentdrive setup --join 10.0.0.1 --mount-only --controlplane", Does: "on a host for sandboxes"},
		},
	}
}

// parseJoin also accepts --join=HOST.
func (o *setupOptions) parseJoin(where, text string) (join bool, canonical string, err error) {
	if join, canonical, err = cli.ParseBool(where, text); err != nil {
		o.Join, err = setup.ParseHosts(where, text)
		return false, text, err
	}
	return join, canonical, nil
}

func hostsFlag(p *[]setup.Host, name, value, help string) cli.Flag {
	parse := func(where, text string) ([]setup.Host, string, error) {
		hosts, err := setup.ParseHosts(where, text)
		return hosts, text, err
	}
	return cli.Flag{Name: name, To: cli.NewValue(cli.Text, p, parse), Value: value, NoEnv: true, Help: help}
}

func pathFlag(p *string, name, value, help string) cli.Flag {
	parse := func(where, text string) (string, string, error) {
		path, err := filepath.Abs(text)
		if text == "" || strings.ContainsAny(path, "\"'`\\$%\r\n") { // systemd would interpret them
			err = cli.MustBe(where, text, `a path without quotes, \, $ and %`)
		}
		return path, path, err
	}
	return cli.Flag{Name: name, To: cli.NewValue(cli.Text, p, parse), Value: value, NoEnv: true, Help: help}
}

func (o *setupOptions) runSetup(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	if o.join != (len(in.Args) == 1) {
		return cli.Usage("--join goes with one host of the cluster, and --hosts with a list without spaces").
			WithHint("for example --join 10.0.0.1, or --hosts 10.0.0.1,10.0.0.2,10.0.0.3")
	} else if o.join {
		if o.Join, err = setup.ParseHosts("--join", in.Args[0]); err != nil {
			return err
		}
	}
	switch {
	case o.Hosts != nil && o.Join != nil:
		return cli.Usage("--hosts and --join are mutually exclusive").WithHint("--hosts creates a cluster, and --join adds this host to one")
	case len(o.Hosts) == 2 && !o.MountOnly:
		return cli.Usage("a cluster of two hosts stops if either fails").WithHint("list three hosts, or start with one and add the other with --join")
	case o.TakeOver && !o.ControlPlane:
		return cli.Usage("--take-over goes with --controlplane")
	case o.self != nil && (o.Join == nil || o.MountOnly || len(o.self) > 1):
		return cli.Usage("--address takes one host, and is for a host that adds its servers with --join").WithHint(cli.SeeHelp("setup"))
	case o.self != nil:
		o.Self = o.self[0]
	}
	o.Config, o.Timeout, o.Note = hostconfig.System, in.Timeout, func(text string) { a.Note("%s", text) }
	result, err := setup.Run(ctx, o.Options)
	if err != nil {
		return err
	}
	return a.Result(result, "%s", result.Message)
}
