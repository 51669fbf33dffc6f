package sandboxcmd

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/plane"
)

// clientEnvironment lists the variables of the public clients, for the account or else for the local control plane.
func clientEnvironment(ctx context.Context, in *cli.Input) ([]plane.Variable, error) {
	pythonPath := cli.LookupEnv(in.Env, "PYTHONPATH")
	c, err := in.Account()
	if err != nil {
		return nil, err
	}
	if c == nil {
		d, err := cli.DataDir(in)
		if err != nil {
			return nil, err
		}
		return plane.In(d).Environment(pythonPath)
	}
	account, err := cli.DescribeAccount(ctx, in, c)
	if err != nil {
		return nil, err
	}
	home, err := in.Home()
	if err != nil {
		return nil, err
	}
	return home.Environment(c, account.Region, pythonPath)
}

func runEnv(ctx context.Context, a *cli.App, in *cli.Input) error {
	list, err := clientEnvironment(ctx, in)
	if err != nil {
		return err
	}
	if a.JSON {
		out := map[string]string{}
		for _, v := range list {
			out[v.Name] = v.Value
		}
		return a.Result(out, "")
	}
	var b strings.Builder
	for _, v := range list {
		fmt.Fprintf(&b, "export %s=%s\n", v.Name, display.ShellQuote(v.Value))
	}
	return a.Print(b.String())
}

func envCommand(in *cli.Input) *cli.Command {
	return &cli.Command{
		Name: "env", Run: runEnv, Summary: "print environment variables for the SDKs",
		Help: `Prints shell exports with the control plane's URLs, the workspace, the region and an API key: that of your account, or
the development key of a local cluster. The @blaxel/core (npm) and blaxel (PyPI) SDKs and the bl tool then work unmodified. Run "bl login
default" before mounting drives with bl.

The Python SDK has no URL setting, so a directory is added to PYTHONPATH with a startup hook that sets the SDK's
URLs from these variables.`,
		Flags:    []cli.Flag{in.DataFlag()},
		Examples: []cli.Example{{Line: `eval "$(agentdrive env)"`, Does: "configure the current shell"}},
	}
}
