package sandboxcmd

import (
	"context"
	"encoding/json"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/deploy"
	"agentdrive/cmd/internal/plane"
)

type deployOptions struct {
	envFile, apiURL     string
	dryRun, showSecrets bool

	apiURLGiven bool
}

func deployCommand(in *cli.Input) *cli.Command {
	o := new(deployOptions)
	timeout := in.TimeoutFlag("the deployment")
	timeout.Default = "30m"
	return &cli.Command{
		Name: "deploy", Run: o.runDeploy, Summary: "deploy an agent, function, job, sandbox or volume template",
		Help: `Creates or updates what DIR/blaxel.toml describes and waits until it is ready. Unless it names
an image, one is built from the directory.

Changing a sandbox's image, memory, environment or volumes recreates it. Only its drives and persistent volumes
keep their files.`,
		Args: []cli.Arg{{Name: "DIR", Optional: true, Help: "project directory (default: the current one)"}},
		Flags: []cli.Flag{
			{Name: "env-file", Short: "e", To: cli.StringVar(&o.envFile), Value: "FILE", NoEnv: true, Help: "file of secret variables (default: DIR/.env)"},
			{Name: "dry-run", To: cli.BoolVar(&o.dryRun), NoEnv: true, Help: "check the files and print what would be deployed"},
			{Name: "show-secrets", To: cli.BoolVar(&o.showSecrets), NoEnv: true, Help: "with --dry-run, print the values of secrets"},
			{
				Name: "api-url", To: cli.StringVar(&o.apiURL), Given: &o.apiURLGiven, Value: "URL", NoEnv: true,
				Help: "deploy to this control plane with the key in $BL_API_KEY, instead of to the local one",
			},
			in.DataFlag(), timeout,
		},
		Examples: []cli.Example{{Line: "agentdrive deploy ./web --env-file .env.prod"}},
	}
}

func (o *deployOptions) runDeploy(ctx context.Context, a *cli.App, in *cli.Input) error {
	if o.showSecrets && !o.dryRun {
		return cli.Usage("--show-secrets needs --dry-run")
	}
	project := deploy.Options{Dir: ".", EnvFile: o.envFile, Environ: map[string]string{}, Note: func(line string) { a.Note("%s", line) }}
	if len(in.Args) > 0 {
		project.Dir = in.Args[0]
	}
	for _, pair := range a.Env {
		name, value, _ := strings.Cut(pair, "=")
		project.Environ[name] = value
	}
	all, err := deploy.Load(project)
	if err != nil {
		return err
	}
	if o.dryRun {
		for _, p := range all {
			if !o.showSecrets {
				p.MaskSecrets()
			}
		}
		text, err := json.MarshalIndent(oneOrAll(all), "", "  ")
		if err != nil {
			return err
		}
		return a.Result(oneOrAll(all), "%s", text)
	}
	send := func(ctx context.Context, c *plane.Client) error {
		var results []deploy.Result
		var lines []string
		for _, p := range all {
			r, err := p.Deploy(ctx, c)
			if err != nil {
				if len(all) > 1 {
					a.Note("%s", strings.Join(append(lines, "stopped at "+p.Type+" "+p.Name), "\n"))
				}
				return err
			}
			line := r.Type + " " + r.Name + " deployed at " + r.URL
			if r.Version != "" {
				line = "volume template " + r.Name + ":" + r.Version + " deployed"
			}
			results, lines = append(results, r), append(lines, line)
		}
		return a.Result(oneOrAll(results), "%s", strings.Join(lines, "\n"))
	}
	if !o.apiURLGiven {
		return a.WithPlane(ctx, in, send)
	}
	remote := &plane.Client{
		API: strings.TrimSuffix(strings.TrimRight(o.apiURL, "/"), "/v0") + "/v0",
		Key: strings.TrimSpace(project.Environ["BL_API_KEY"]), Workspace: project.Environ["BL_WORKSPACE"], Remote: true,
	}
	if !strings.HasPrefix(remote.API, "http") || remote.Key == "" {
		return cli.Usage("--api-url needs a URL such as https://api.example.org/v0, and an API key in BL_API_KEY")
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return send(ctx, remote)
}

// oneOrAll is the JSON form of a deployment: an array only for several resources.
func oneOrAll[T any](list []T) any {
	if len(list) == 1 {
		return list[0]
	}
	return list
}
