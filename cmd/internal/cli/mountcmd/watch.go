package mountcmd

import (
	"cmp"
	"context"
	"path"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/session"
	"agentdrive/metaserver/meta"
)

type watchOptions struct {
	noRecursive, authors bool
}

func watchCommand(in *cli.Input) *cli.Command {
	o := new(watchOptions)
	return &cli.Command{
		Name: "watch", Run: o.runWatch, Summary: "print the changes that any mount makes in a drive",
		Help: `Prints one line for each change until it is interrupted: CREATE, WRITE, CHMOD, REMOVE or RENAME,
and the path within the drive. A rename is RENAME with the old path, then CREATE with the new one. Paths with
control characters are quoted. Changes appear when they reach the servers, normally within 0.5 s.

READY comes first; no later change is missed. OVERFLOW means that the command fell more than 16,384 changes
behind and skipped some, or that a merge or rollback has changed thousands of files: scan the files again.`,
		Args: []cli.Arg{
			{Name: "DRIVE", Help: "name of the drive"},
			{Name: "PATH", Optional: true, Help: "directory in the drive (default: its root, or the token's subtree)"},
		},
		Flags: []cli.Flag{
			in.DataFlag(), in.ServersFlag(), in.KeyFlag(), in.TokenFileFlag(), in.ProxyFlag(),
			{Name: "no-recursive", To: cli.BoolVar(&o.noRecursive), NoEnv: true, Help: "leave out changes in subdirectories"},
			{Name: "authors", To: cli.BoolVar(&o.authors), NoEnv: true, Help: "start each line with the author of the change; the JSON output always has it"},
			in.TimeoutFlag("the servers at the start"),
		},
		Examples: []cli.Example{{Line: "agentdrive watch demo /src"}, {Line: `agentdrive watch demo --json | jq -r 'select(.op == "WRITE").path'`}},
	}
}

func (o *watchOptions) runWatch(ctx context.Context, a *cli.App, in *cli.Input) (err error) {
	c := session.WatchConfig{Recursive: !o.noRecursive, Timeout: in.Timeout}
	c.Drive, c.Path = in.Args[0], "/"
	if len(in.Args) == 2 {
		c.Path = path.Join("/", in.Args[1])
	}
	if err := cli.Reach(ctx, in, &c.Target); err != nil {
		return err
	}
	a.WarnOfOtherDrive(ctx, c.Target)
	err = a.Watch(ctx, c, func(change meta.Change) error {
		name := path.Join(c.Path, change.Path)
		event, author := map[string]string{"op": string(change.Op), "path": name}, ""
		if change.Author != "" {
			event["author"] = change.Author
		}
		if o.authors {
			author = display.QuotePath(cmp.Or(change.Author, "-")) + " "
		}
		return a.Result(event, "%s%s %s", author, change.Op, display.QuotePath(name))
	})
	if ctx.Err() != nil {
		return nil
	}
	return a.Explain(in, err)
}
