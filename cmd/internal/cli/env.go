package cli

import (
	"context"
	"fmt"
	"strings"

	"agentdrive/cmd/internal/plane"
)

// clientEnvironment lists the variables of the public clients, for the account or else for the local control plane.
func clientEnvironment(ctx context.Context, in *Input) ([]plane.Variable, error) {
	pythonPath := lookupEnv(in.env, "PYTHONPATH")
	c, err := in.account()
	if err != nil {
		return nil, err
	}
	if c == nil {
		d, err := dataDir(in)
		if err != nil {
			return nil, err
		}
		return plane.In(d).Environment(pythonPath)
	}
	account, err := describeAccount(ctx, in, c)
	if err != nil {
		return nil, err
	}
	home, err := in.home()
	if err != nil {
		return nil, err
	}
	return home.Environment(c, account.Region, pythonPath)
}

func runEnv(ctx context.Context, a *App, in *Input) error {
	list, err := clientEnvironment(ctx, in)
	if err != nil {
		return err
	}
	if a.json {
		out := map[string]string{}
		for _, v := range list {
			out[v.Name] = v.Value
		}
		return a.result(out, "")
	}
	var b strings.Builder
	for _, v := range list {
		fmt.Fprintf(&b, "export %s=%s\n", v.Name, shellQuote(v.Value))
	}
	return a.print(b.String())
}

func envCommand(in *Input) *Command {
	return &Command{
		Name: "env", Run: runEnv, Summary: "print environment variables for the SDKs",
		Help: `Prints shell exports with the control plane's URLs, the workspace, the region and an API key: that of your account, or
the development key of a local cluster. The @blaxel/core (npm) and blaxel (PyPI) SDKs and the bl tool then work unmodified. Run "bl login
default" before mounting drives with bl.

The Python SDK has no URL setting, so a directory is added to PYTHONPATH with a startup hook that sets the SDK's
URLs from these variables.`,
		Flags:    []Flag{in.dataFlag()},
		Examples: []Example{{`eval "$(agentdrive env)"`, "configure the current shell"}},
	}
}

func shellQuote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
