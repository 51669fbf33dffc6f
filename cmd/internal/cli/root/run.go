package root

import (
	"context"
	"errors"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/obs"
)

// Run executes args (without the program's name) and returns the exit code.
// ctx ends when the user or the system asks the program to stop.
func Run(ctx context.Context, a *cli.App, args []string) int {
	a.JSON = wantsJSON(args, a.Env)
	err := run(ctx, a, args)
	if _, ok := errors.AsType[cli.Degraded](err); ok {
		return cli.ExitDegraded
	}
	if e, ok := errors.AsType[cli.Exited](err); ok {
		return int(e)
	}
	if err != nil {
		cli.PrintError(a.Stderr, err, a.JSON)
	}
	return cli.ExitCode(err)
}

func run(ctx context.Context, a *cli.App, args []string) error {
	a.CommandLine = args
	if internal, err := runInternal(ctx, a, args); internal {
		return err
	}
	c, in, err := parse(a, args)
	if c == nil {
		return err
	}
	a.JSON = in.JSON
	a.WarnOfTwoClusters(in)
	if startsOwnCluster := c.NewData && c.Daemon; !startsOwnCluster && !c.NoHostCluster && in.Data != "" {
		if err := a.ChooseCluster(in); err != nil {
			return err
		}
	}
	if !c.NewData {
		if err := in.ChooseOwnNode(false); err != nil {
			return err
		}
	}
	if c.Daemon {
		if !keeper.Inherited() { // a keeper replaces every daemon, and those of earlier releases never give up on one that a signal ends
			crashWithSignal()
		}
		if stop, err := obs.ServeProfiles(); err != nil {
			a.Note("agentdrive: warning: profiling is unavailable: %v", err)
		} else {
			defer stop()
		}
	}
	return a.ExplainHostCluster(in, c.RunRemembering(ctx, a, in))
}

// wantsJSON finds out how to report errors before the command line is parsed.
func wantsJSON(args, env []string) bool {
	text := cli.LookupEnv(env, new(cli.Input).JSONFlag().Env())
	for _, arg := range args {
		if arg == "--" {
			break
		}
		if v, ok := strings.CutPrefix(arg, "--json"); ok && v == "" {
			text = "true"
		} else if ok {
			text = strings.TrimPrefix(v, "=")
		}
	}
	want, _, _ := cli.ParseBool("", text) // false if invalid, which the parser reports
	return want
}
