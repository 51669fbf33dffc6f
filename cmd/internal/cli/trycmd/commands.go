//go:build linux

// Package trycmd has `agentdrive try`, which runs a command in a fork of the project in the working directory.
package trycmd

import (
	"context"
	"time"

	"agentdrive/cmd/internal/cli"
)

type options struct {
	name                                     string
	named                                    bool
	includeIgnored, list, remove, all, force bool
	olderThan                                time.Duration
}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(options)
	return []*cli.Command{{
		Name: "try", Run: o.run, RunsCommand: true, Summary: "run a command in a fork of this project, and leave its work as a git branch",
		Help: `Copies the git repository that has the working directory to a drive, forks that drive, and runs COMMAND with the
fork at the project's own path. Installed packages work there, and your own files stay as they are. At the end, it
lists the changes on standard error, and puts them on the branch agentdrive/FORK. The exit code is that of COMMAND.

Only the project's directory is isolated. COMMAND can read and change all your other files, and use the network.

Without a cluster or a login, it starts a node of your own in ~/.local/state/agentdrive, which later commands find from
any directory. It needs FUSE and user namespaces, but not root.`,
		Args: []cli.Arg{{Name: "COMMAND", Optional: true, Many: true, Help: "the program and its arguments; with --remove, the names of forks"}},
		Flags: in.AdminFlags(
			cli.Flag{Name: "name", To: cli.StringVar(&o.name), Given: &o.named, Value: "NAME", NoEnv: true, Help: "use the fork PROJECT-NAME, and continue in it if it exists (default: a new fork)"},
			cli.Flag{Name: "include-ignored", To: cli.BoolVar(&o.includeIgnored), NoEnv: true, Help: "send what git ignores, such as .env and node_modules, to a remote installation too"},
			cli.Flag{Name: "list", To: cli.BoolVar(&o.list), NoEnv: true, Help: "list this project's forks"},
			cli.Flag{Name: "remove", To: cli.BoolVar(&o.remove), NoEnv: true, Help: "delete the named forks, or all of this project's that are not running; their branches stay"},
			cli.Flag{Name: "all", To: cli.BoolVar(&o.all), NoEnv: true, Help: "list or remove the forks of all projects"},
			cli.Flag{Name: "older-than", To: cli.DurationVar(&o.olderThan), Value: "TIME", NoEnv: true, Help: "list or remove only the forks that have not been used for this long"},
			cli.Flag{Name: "force", To: cli.BoolVar(&o.force), NoEnv: true, Help: "remove forks without bringing their branches up to date, and even if they are mounted"},
			in.TimeoutFlag("the servers in each step"),
		),
		Examples: []cli.Example{
			{Line: "agentdrive try -- npm test"},
			{Line: "agentdrive try --name red -- bash", Does: "a shell in the fork, to which the same name returns"},
			{Line: "agentdrive try --remove --older-than 7d"},
		},
	}}
}

func (o *options) check(args []string) error {
	switch manages := o.list || o.remove; {
	case o.list && o.remove:
		return cli.Usage("--list and --remove are mutually exclusive")
	case manages && (o.named || o.includeIgnored):
		return cli.Usage("--name and --include-ignored are for running a command").WithHint("to remove one fork, write `agentdrive try --remove NAME`")
	case o.list && (len(args) > 0 || o.force):
		return cli.Usage("--list takes no arguments and no --force")
	case !manages && (o.all || o.force || o.olderThan != 0):
		return cli.Usage("--all, --force and --older-than need --list or --remove")
	case !manages && len(args) == 0:
		return cli.Usage("`agentdrive try` needs a command").WithHint("for a shell in a fork, run `agentdrive try -- bash`")
	}
	return nil
}

func (o *options) run(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := o.check(in.Args); err != nil {
		return err
	}
	if o.list || o.remove {
		return o.manage(ctx, a, in)
	}
	return o.try(ctx, a, in)
}
