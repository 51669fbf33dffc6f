package filecmd

import (
	"context"
	"io"
	"log/slog"
	"path"
	"strings"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/drivepath"
	"agentdrive/cmd/internal/session"
	"agentdrive/controlplane/drivemcp"
	"agentdrive/fuseclient"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

type mcpOptions struct {
	readOnly bool
	actor    string
}

func mcpCommand(in *cli.Input) *cli.Command {
	o := new(mcpOptions)
	return &cli.Command{
		Name: "mcp", Run: o.run, Summary: "serve a drive to an agent as MCP tools, on standard input and output",
		Help: `The tools read, write, edit, list, move, delete, find and grep files. Their paths start at PATH, or else at the
token's subtree, and cannot leave it. With an API key or the cluster key instead of a token or proxy, there are also snapshot, fork,
diff, merge, log and undo. --json affects only errors.`,
		Args:  []cli.Arg{{Name: "DRIVE[:/PATH]", Help: "DRIVE may be DRIVE@SNAPSHOT, which is read-only"}},
		Flags: append(drivepath.Flags(in), cli.Flag{Name: "read-only", To: cli.BoolVar(&o.readOnly), Help: "refuse all changes"}, cli.ActorFlag(&o.actor)),
		Examples: []cli.Example{
			{Line: "agentdrive mcp demo"},
			{Line: "agentdrive mcp demo:/src --servers 10.0.0.1:7001 --token-file agent.token"},
		},
	}
}

func (o *mcpOptions) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	c, dir, err := drivepath.Resolve(ctx, a, in, in.Args[0], meta.ReadOnly)
	if err != nil {
		return err
	}
	name, _, snapshot := meta.SplitSnapshot(c.Drive)
	if name == "" || strings.Contains(name, "/") {
		return cli.Usage("%q is not of the form DRIVE or DRIVE:/PATH", in.Args[0])
	} else if err := cli.RefuseHidden(name); err != nil {
		return err
	}
	c.Path, c.Mode = path.Clean(dir), cli.ModeOf(o.readOnly || snapshot, false)
	if err := cli.MayMount(ctx, in, &c.Target); err != nil { // limits the mode to the token's
		return err
	}
	c.Dir, c.Brief, c.Actor = "(mcp)", true, o.actor
	config := drivemcp.Config{
		Drive: drivemcp.Drive{Name: c.Drive, Path: c.Path, Mode: c.Mode}, Actor: o.actor, Version: a.Version, Log: slog.New(slog.NewTextHandler(obs.LogWriter(c.Log), nil)),
		Session: func(ctx context.Context, d drivemcp.Drive, use func(*fuseclient.Client) error) (err error) {
			c := c
			c.Drive, c.Log, c.Actor = d.Name, io.Discard, ""  // ctx has the actor
			if c.Token, err = cli.ReadToken(in); err != nil { // the file may have a newer one
				return err
			}
			return a.WithSession(ctx, c, use)
		},
	}
	if err := checkSession(ctx, a, c); err != nil {
		return a.Explain(in, err)
	}
	if c.Token != "" || c.Proxy != "" || snapshot {
		return serveMCP(ctx, config)
	}
	if c.Account != nil { // the history records changes under the account, and the tool log must return that name
		account, err := cli.DescribeAccount(ctx, in, c.Account)
		if err != nil {
			return err
		}
		config.Author = account.Name
	}
	return a.WithDrives(in, func(cluster cli.Cluster) error {
		if err := addForks(ctx, &config, cluster.Metadata()); err != nil {
			return err
		}
		return serveMCP(ctx, config)
	})
}

// checkSession reports a wrong drive, token or address at the start, and not in every call.
func checkSession(ctx context.Context, a *cli.App, c session.Config) error {
	return a.WithSession(ctx, c, func(*fuseclient.Client) error { return nil })
}

// addForks gives the agent the same subtree and mode in forks as in the drive.
func addForks(ctx context.Context, c *drivemcp.Config, mc *metaclient.Client) (err error) {
	served := c.Drive
	c.Meta = mc
	c.Find = func(ctx context.Context, name string) (drivemcp.Drive, error) {
		if err := cli.RefuseHidden(name); err != nil {
			return drivemcp.Drive{}, err
		}
		var info meta.DriveInfo
		err := mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &info)
		return drivemcp.Drive{Name: name, Info: info, Path: served.Path, Mode: served.Mode}, err
	}
	c.Fork = func(ctx context.Context, snapshot, name string) error {
		if err := cli.RefuseHidden(name); err != nil {
			return err
		}
		_, err := mc.Fork(ctx, strings.TrimSuffix(served.Name+"@"+snapshot, "@"), name)
		return err
	}
	c.Drive, err = c.Find(ctx, served.Name)
	return err
}

func serveMCP(ctx context.Context, c drivemcp.Config) error {
	err := drivemcp.NewServer(c).Run(ctx, &mcp.StdioTransport{MaxLineLength: drivemcp.MaxMessage})
	if ctx.Err() != nil { // clients stop their servers with a signal
		return nil
	}
	return err
}
