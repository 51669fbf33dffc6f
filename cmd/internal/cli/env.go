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
	region, err := completeAccount(ctx, in, c)
	if err != nil {
		return nil, err
	}
	home, err := in.home()
	if err != nil {
		return nil, err
	}
	return home.Environment(c, region, pythonPath)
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
		fmt.Fprintf(&b, "export %s='%s'\n", v.Name, strings.ReplaceAll(v.Value, "'", `'\''`))
	}
	return a.print(b.String())
}
