package cli

import (
	"cmp"
	"context"
	"path"

	"agentdrive/cmd/internal/session"
	"agentdrive/metaserver/meta"
)

type watchOptions struct {
	noRecursive, authors bool
}

func watchCommand(in *Input) *Command {
	o := new(watchOptions)
	return &Command{
		Name: "watch", Run: o.runWatch, Summary: "print the changes that any mount makes in a drive",
		Help: `Prints one line for each change until it is interrupted: CREATE, WRITE, CHMOD, REMOVE or RENAME,
and the path within the drive. A rename is RENAME with the old path, then CREATE with the new one. Paths with
control characters are quoted. Changes appear when they reach the servers, normally within 0.5 s.

READY comes first; no later change is missed. OVERFLOW means that the command fell more than 16,384 changes
behind and skipped some, or that a merge or rollback has changed thousands of files: scan the files again.`,
		Args: []Arg{
			{Name: "DRIVE", Help: "name of the drive"},
			{Name: "PATH", Optional: true, Help: "directory in the drive (default: its root, or the token's subtree)"},
		},
		Flags: []Flag{
			in.dataFlag(), in.serversFlag(), in.keyFlag(), in.tokenFileFlag(), in.proxyFlag(),
			{Name: "no-recursive", To: boolVar(&o.noRecursive), NoEnv: true, Help: "leave out changes in subdirectories"},
			{Name: "authors", To: boolVar(&o.authors), NoEnv: true, Help: "start each line with the author of the change; the JSON output always has it"},
			in.timeoutFlag("the servers at the start"),
		},
		Examples: []Example{{"agentdrive watch demo /src", ""}, {`agentdrive watch demo --json | jq -r 'select(.op == "WRITE").path'`, ""}},
	}
}

func (o *watchOptions) runWatch(ctx context.Context, a *App, in *Input) (err error) {
	c := session.WatchConfig{Recursive: !o.noRecursive, Timeout: in.timeout}
	c.Drive, c.Path = in.Args[0], "/"
	if len(in.Args) == 2 {
		c.Path = path.Join("/", in.Args[1])
	}
	if err := reach(ctx, in, &c.Target); err != nil {
		return err
	}
	err = a.Watch(ctx, c, func(change meta.Change) error {
		name := path.Join(c.Path, change.Path)
		event, author := map[string]string{"op": string(change.Op), "path": name}, ""
		if change.Author != "" {
			event["author"] = change.Author
		}
		if o.authors {
			author = quotePath(cmp.Or(change.Author, "-")) + " "
		}
		return a.result(event, "%s%s %s", author, change.Op, quotePath(name))
	})
	if ctx.Err() != nil {
		return nil
	}
	return a.explain(in, err)
}
