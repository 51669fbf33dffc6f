//go:build linux

package servercmd

import (
	"context"
	"path/filepath"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/trust"
)

type keyOptions struct {
	replaces string

	replacesGiven bool
}

func keyCommand(in *cli.Input) *cli.Command {
	o := new(keyOptions)
	return &cli.Command{
		Name: "key", Run: o.runKey, NewData: true, Summary: "generate the key file for a new multi-host cluster, or to rotate a key",
		Help: `Copy the file to every server and to the hosts from which you administer the cluster. Keep it
secret: it grants full access to all data. "agentdrive up" generates its own key.

"agentdrive cluster rotate-key" replaces the key of a running cluster. To end a leaked key with all its mounts
at once, create the new one with --replaces, unmount everything, stop all servers and start them with the new file.`,
		Flags: []cli.Flag{{
			Name: "replaces", To: cli.StringVar(&o.replaces), Given: &o.replacesGiven, Value: "FILE",
			NoEnv: true, Help: "the current key file of the cluster whose key is to be rotated",
		}},
		Args: []cli.Arg{{Name: "FILE", Help: "file to create; it must not exist"}},
		Examples: []cli.Example{
			{Line: "agentdrive key /etc/agentdrive.key", Does: "then start the servers with --key /etc/agentdrive.key"},
		},
	}
}

func (o *keyOptions) runKey(_ context.Context, a *cli.App, in *cli.Input) error {
	file, err := filepath.Abs(in.Args[0])
	if err != nil {
		return cli.Usage("FILE: %v", err)
	}
	key := trust.New()
	if o.replacesGiven {
		old, err := trust.Load(o.replaces)
		if err != nil {
			return err
		}
		key = old.Successor()
	}
	if err := cluster.WriteKey(file, key); err != nil {
		return err
	}
	return a.Result(map[string]string{"key": file}, "wrote a new key to %s; keep it secret, and keep a copy on another host", file)
}
